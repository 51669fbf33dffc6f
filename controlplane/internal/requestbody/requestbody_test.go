package requestbody

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"agentdrive/internal/rpc/memnet"
)

func TestBodiesShareOneBudget(t *testing.T) {
	defer func(usual *semaphore.Weighted) { budget = usual }(budget)
	budget = semaphore.NewWeighted(10_000)
	synctest.Test(t, func(t *testing.T) {
		read := func(size int, want error) (end func()) {
			t.Helper()
			ctx, end := context.WithCancel(t.Context())
			r := httptest.NewRequestWithContext(ctx, "POST", "/", strings.NewReader(strings.Repeat("x", size)))
			if data, err := Read(httptest.NewRecorder(), r, r.Body); err != want || err == nil && len(data) != size {
				t.Errorf("%d of %d bytes, %v; want %v", len(data), size, err, want)
			}
			return end
		}
		end := read(6000, nil)
		read(6000, ErrNoMemory)
		end()
		synctest.Wait()
		read(10_000, nil)()
		synctest.Wait()
	})
}

func TestUnfinishedBodyHasADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := memnet.New().Host("api")
		lis, err := host.Listen("api:0")
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error)
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, err := Read(w, r, r.Body)
			ended <- err
		})}
		go func() { _ = server.Serve(lis) }()
		defer server.Close()
		conn, err := host.Dial(t.Context(), lis.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		start := time.Now()
		if _, err := io.WriteString(conn, "POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 100\r\n\r\nten bytes."); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != receiveTime {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		if err := server.Shutdown(t.Context()); err != nil { // net/http lingers before it closes such a connection
			t.Error(err)
		}
	})
}
