package s3

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/internal/errs"
)

func TestCleanLocation(t *testing.T) {
	for text, want := range map[string]string{
		"s3://bucket": "s3://bucket", " S3://bucket/ ": "s3://bucket", "s3://bucket//a b/c/": "s3://bucket/a b/c",
		"bucket/a": "", "s3://": "", "https://bucket/a": "", "s3://host:9000/bucket": "", "s3://bucket/" + strings.Repeat("a", 200): "",
	} {
		if got, err := CleanLocation(text); got != want || (err == nil) != (want != "") {
			t.Errorf("%q is %q, want %q: %v", text, got, want, err)
		}
	}
}

func TestReadThroughThrottlingAndErrors(t *testing.T) {
	var requests atomic.Int32
	serve(t, func(w http.ResponseWriter, r *http.Request) {
		fail := func(status int, code string) {
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		}
		switch {
		case requests.Add(1) <= 2:
			fail(http.StatusServiceUnavailable, "SlowDown")
		case r.URL.Path == "/bucket/missing":
			fail(http.StatusNotFound, "NoSuchKey")
		case r.URL.Path != "/bucket/object":
			fail(http.StatusNotFound, "NoSuchBucket")
		default:
			http.ServeContent(w, r, "", time.Now(), strings.NewReader("0123456789"))
		}
	})
	var o Objects
	got := make([]byte, 3)
	if err := o.Read(t.Context(), "s3://bucket/object", 4, got); err != nil || string(got) != "456" {
		t.Errorf("read %q: %v", got, err)
	}
	for name, kind := range map[string]errs.Kind{
		"s3://bucket/object": errs.Corrupt, "s3://bucket/missing": errs.NotExist, "s3://absent/object": errs.Unavailable,
	} {
		if err := o.Read(t.Context(), name, 8, got); !errs.Is(err, kind) {
			t.Errorf("%s: %v, want %v", name, err, kind)
		}
	}
}
