package push

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/internal/s3"
)

// These tests cover what Amazon's S3 does, and the MinIO of bench/tests/e2e does not.

func writerFor(t *testing.T, store http.HandlerFunc) *writer {
	server := httptest.NewServer(store)
	t.Cleanup(server.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL_S3": server.URL, "AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "not-a-secret", "AWS_REGION": "local",
	} {
		t.Setenv(name, value)
	}
	w, err := newWriter(s3.Service{Endpoint: server.URL}, "s3://bucket/set", new(Progress))
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func TestStoreThatChecksDeletions(t *testing.T) {
	w := writerFor(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if match := r.Header.Get("If-Match"); match != "" && match != `"current"` || r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusPreconditionFailed)
		} else if r.Method == http.MethodDelete {
			w.WriteHeader(http.StatusNoContent)
		}
	})
	if err := w.checkConditions(t.Context(), "set/probe", nil, requests{deletions: true}); err != nil || len(w.warnings) > 0 {
		t.Fatalf("a bucket without versions must do: %v, warnings %q", err, w.warnings)
	}
	if err := w.delete(t.Context(), "set/a", "older"); !errors.Is(err, errConditionFailed) {
		t.Errorf("deleting a changed object: %v", err)
	}
	if err := w.delete(t.Context(), "set/a", "current"); err != nil {
		t.Error(err)
	}
}

// With KMS, an ETag says nothing about the content.
func TestObjectEncryptedWithKMS(t *testing.T) {
	const text, keyHeader = "content", "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"
	w := writerFor(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"opaque"`)
		w.Header().Set(encryptionHeader, "aws:kms")
		w.Header().Set(keyHeader, "the-key")
		http.ServeContent(w, r, "", time.Now(), strings.NewReader(text))
	})
	o, err := w.stat(t.Context(), "set/a")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{text, "CONTENT"} {
		d, err := digestOf(strings.NewReader(file), int64(len(file)), new(atomic.Int64))
		if err != nil {
			t.Fatal(err)
		}
		if same, err := w.hasContent(t.Context(), "set/a", o, d.etag); err != nil || same != (file == text) {
			t.Errorf("the object has %q: %t, %v", file, same, err)
		}
	}
	for _, least := range []string{"", "AES256", "aws:kms"} {
		if got := (&Job{Encryption: least}).chooseEncryption(http.Header{encryptionHeader: {"AES256"}}, o.headers); got.Get(keyHeader) != "the-key" {
			t.Errorf("with --sse %q, a replacement would have the headers %q", least, got)
		}
	}
}

func TestLostACLIsReported(t *testing.T) {
	const grant = "<Grant><Grantee><ID>somebody</ID></Grantee><Permission>READ</Permission></Grant>"
	for others := range 2 {
		p := pusher{bucket: writerFor(t, func(w http.ResponseWriter, r *http.Request) {
			reply := "<Tagging><TagSet/></Tagging>"
			if r.URL.Query().Has("acl") {
				reply = "<AccessControlPolicy><AccessControlList>" + strings.Repeat(grant, 1+others) + "</AccessControlList></AccessControlPolicy>"
			}
			http.ServeContent(w, r, "", time.Now(), strings.NewReader(reply))
		})}
		var e entry
		if _, err := p.settingsOf(t.Context(), &e, "set/a", new(object)); err != nil || len(e.dropped) != others {
			t.Errorf("with %d grants to others, the push reports %q, %v", others, e.dropped, err)
		}
	}
}
