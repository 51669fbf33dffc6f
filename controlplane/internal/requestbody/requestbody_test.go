package requestbody

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"golang.org/x/sync/semaphore"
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
