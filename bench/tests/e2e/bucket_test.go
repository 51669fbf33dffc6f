//go:build long

package e2e

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/minio/minio-go/v7"
)

// userBucket is a bucket with a user's own objects.
type userBucket struct {
	*minioServer
	name string
}

// newBucket creates an empty bucket. Start MinIO before the cluster, whose servers take the credentials from the environment.
func (s *minioServer) newBucket(t testing.TB, name string, versioned bool) userBucket {
	t.Helper()
	noError(t, s.MakeBucket(t.Context(), name, minio.MakeBucketOptions{}))
	if versioned {
		noError(t, s.EnableVersioning(t.Context(), name))
	}
	return userBucket{s, name}
}

func (b userBucket) url(prefix string) string { return "s3://" + b.name + "/" + prefix }

func (b userBucket) put(t testing.TB, key, content string) {
	t.Helper()
	_, err := b.PutObject(t.Context(), b.name, key, strings.NewReader(content), int64(len(content)), minio.PutObjectOptions{})
	noError(t, err)
}

func (b userBucket) get(t testing.TB, key string) string {
	t.Helper()
	object, err := b.GetObject(t.Context(), b.name, key, minio.GetObjectOptions{})
	noError(t, err)
	defer object.Close()
	content, err := io.ReadAll(object)
	noError(t, err)
	return string(content)
}

func (b userBucket) remove(t testing.TB, key string) {
	t.Helper()
	noError(t, b.RemoveObject(t.Context(), b.name, key, minio.RemoveObjectOptions{}))
}

// keys lists the current objects.
func (b userBucket) keys(t testing.TB) (keys []string) {
	t.Helper()
	for object := range b.ListObjectsIter(t.Context(), b.name, minio.ListObjectsOptions{Recursive: true}) {
		noError(t, object.Err)
		keys = append(keys, object.Key)
	}
	return keys
}

// s3Proxy stands between MinIO and the programs that start after it, and records their requests.
type s3Proxy struct {
	mu       sync.Mutex
	requests []string
	before   func(*http.Request)
	writes   []string // the requests other than GET and HEAD
}

// startS3Proxy points the environment at the proxy. Call it after startMinIO.
func startS3Proxy(t testing.TB) *s3Proxy {
	p := new(s3Proxy)
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: minioAddress})
	forward.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.mu.Lock()
		p.requests = append(p.requests, r.Method+" "+r.URL.RequestURI())
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			p.writes = append(p.writes, r.Method+" "+r.URL.RequestURI())
		}
		before := p.before
		p.mu.Unlock()
		if before != nil {
			before(r)
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	t.Setenv("AWS_ENDPOINT_URL_S3", server.URL)
	return p
}

// takeRequests returns the method and URL of each request since the last call.
func (p *s3Proxy) takeRequests() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	requests := p.requests
	p.requests = nil
	return requests
}

// wantNoWrites checks that read-only credentials would have been enough for all requests so far.
func (p *s3Proxy) wantNoWrites(t testing.TB) {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.writes) > 0 {
		t.Errorf("the bucket has received %q", p.writes)
	}
}

// intercept runs before ahead of each request, which waits for it. nil ends that.
func (p *s3Proxy) intercept(before func(*http.Request)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.before = before
}
