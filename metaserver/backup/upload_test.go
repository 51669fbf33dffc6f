package backup

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/internal/s3"
)

func TestStalledUploadIsRetried(t *testing.T) {
	const size = 15 << 20 // more than the sockets buffer
	var attempts, received atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if attempts.Add(1) == 1 {
			<-t.Context().Done()
		} else if n, err := io.Copy(io.Discard, r.Body); err == nil {
			received.Store(n)
		}
	}))
	t.Cleanup(server.Close)
	transport, err := s3.Transport(false, 500*time.Millisecond)
	check(t, err)
	client, err := minio.New(server.Listener.Addr().String(), &minio.Options{
		Creds: credentials.NewStaticV4("key", "secret", ""), Region: "test", Transport: transport,
	})
	check(t, err)
	r := &Repository{store: &s3Store{client: client, bucket: "backups"}}
	if err := r.putText(t.Context(), "name", strings.Repeat("x", size)); err != nil || received.Load() < size {
		t.Errorf("%d bytes arrived in %d attempts: %v", received.Load(), attempts.Load(), err)
	}
}
