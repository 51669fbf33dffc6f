package bucket

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
)

// TestReaderReturnsNoOtherBytes reads "345" of "0123456789" from services that answer in various ways.
func TestReaderReturnsNoOtherBytes(t *testing.T) {
	serve := func(etag string, ignored ...string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/data/a b+c" || r.URL.Query().Get("versionId") != "v1" || r.Header.Get("Accept-Encoding") != "gzip" {
				t.Errorf("a request for %s", r.URL)
			}
			for _, header := range ignored {
				r.Header.Del(header)
			}
			w.Header().Set("Expires", "0")
			w.Header().Set("ETag", `"`+etag+`"`)
			http.ServeContent(w, r, "", time.Unix(1e9, 0), strings.NewReader("0123456789"))
		}
	}
	refuse := func(status int, code string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		}
	}
	read := func(t *testing.T, handler http.HandlerFunc) (string, error) {
		service := httptest.NewServer(handler)
		defer service.Close()
		for name, value := range map[string]string{
			"AWS_ENDPOINT_URL_S3": service.URL, "AWS_REGION": "test", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret",
		} {
			t.Setenv(name, value)
		}
		data := make([]byte, 3)
		err := new(Reader).Read(t.Context(), Object{"s3://data/a b+c", "v1", "listed", 10}, 3, data)
		return string(data), err
	}
	if got, err := read(t, serve("listed")); got != "345" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	for name, c := range map[string]struct {
		handler http.HandlerFunc
		want    errs.Kind
	}{
		"replaced":          {serve("other"), errs.NotExist},
		"ignores If-Match":  {serve("other", "If-Match"), errs.NotExist},
		"ignores Range":     {serve("listed", "Range"), errs.Access},
		"expired version":   {refuse(http.StatusNotFound, "NoSuchVersion"), errs.NotExist},
		"archived":          {refuse(http.StatusForbidden, "InvalidObjectState"), errs.NotExist},
		"denied":            {refuse(http.StatusForbidden, "AccessDenied"), errs.Access},
		"deleted bucket":    {refuse(http.StatusNotFound, "NoSuchBucket"), errs.Access},
		"wrong credentials": {refuse(http.StatusForbidden, "InvalidAccessKeyId"), errs.Unavailable},
	} {
		if _, err := read(t, c.handler); !errs.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func TestLastingRefusalAndExpandedObject(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"listed"`)
		if r.URL.Path == "/data/refused" {
			w.WriteHeader(http.StatusForbidden)
		}
		fmt.Fprint(w, "<Error><Code>InvalidAccessKeyId</Code></Error>")
	}))
	defer service.Close()
	r := &Reader{Service: s3.Service{Endpoint: service.URL, Region: "test", Unsigned: true}}
	want := func(key string, kind errs.Kind, code string) {
		t.Helper()
		if err := r.Read(t.Context(), Object{"s3://data/" + key, "", "listed", 3}, 0, make([]byte, 3)); !errs.Is(err, kind) || ErrorCode(err) != code {
			t.Errorf("%s: got %v, want %v and %s", key, err, kind, code)
		}
	}
	want("refused", errs.Unavailable, "InvalidAccessKeyId")
	r.refusedSince = r.refusedSince.Add(-refusalGrace)
	want("refused", errs.Refused, "InvalidAccessKeyId")
	want("longer-than-listed", errs.Access, "InvalidReply")
	want("refused", errs.Unavailable, "InvalidAccessKeyId")
}
