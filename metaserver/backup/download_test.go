package backup

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/internal/errs"
)

// flakyRepository serves object under every name, but each response breaks after
// budget(offset) bytes: the connection is cut, or with stall it goes silent.
func flakyRepository(t *testing.T, object []byte, stall bool, budget func(offset int) int) *Repository {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		offset, status := 0, http.StatusOK
		if _, err := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &offset); err == nil {
			status = http.StatusPartialContent
		}
		rest, n := object[offset:], budget(offset)
		w.Header().Set("Content-Length", fmt.Sprint(len(rest)))
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		w.WriteHeader(status)
		w.Write(rest[:min(n, len(rest))])
		w.(http.Flusher).Flush()
		if stall && n < len(rest) {
			<-r.Context().Done()
		}
	}))
	t.Cleanup(server.Close)
	client, err := minio.New(server.Listener.Addr().String(), &minio.Options{Creds: credentials.NewStaticV4("key", "secret", ""), Region: "test"})
	if err != nil {
		t.Fatal(err)
	}
	return &Repository{store: &s3Store{client: client, bucket: "backups", patience: patience{stall: 100 * time.Millisecond}}}
}

func TestDownloadContinues(t *testing.T) {
	object := make([]byte, 100_000)
	rand.NewChaCha8([32]byte{}).Read(object)
	for name, stall := range map[string]bool{"cut": false, "stalled": true} {
		t.Run(name, func(t *testing.T) {
			var got bytes.Buffer
			r := flakyRepository(t, object, stall, func(int) int { return len(object) / (downloadAttempts + 2) })
			if err := r.copyOut(t.Context(), "name", &got, math.MaxInt64); err != nil || !bytes.Equal(got.Bytes(), object) {
				t.Errorf("%d bytes: %v", got.Len(), err)
			}

			r = flakyRepository(t, object, stall, func(offset int) int { return 1000 - offset })
			_, err := r.getSealed(t.Context(), "name")
			if !errs.Is(err, errs.Unavailable) || !strings.Contains(err.Error(), "s3://backups/name") || unreadable(err) {
				t.Errorf("without progress: %v", err)
			}
		})
	}
}

func TestDownloadEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	r := flakyRepository(t, make([]byte, 100), true, func(int) int { return 1 })
	r.store.(*s3Store).patience.stall = time.Hour
	body, err := r.store.get(ctx, "name")
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	cancel()
	if _, err := new(bytes.Buffer).ReadFrom(body); err == nil {
		t.Error("a cancelled download succeeded")
	}
}
