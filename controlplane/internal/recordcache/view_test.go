package recordcache

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

type forgetful struct {
	kernel.Records
	forgot bool
}

func (f *forgetful) Watch(ctx context.Context, prefix string, since uint64) ([]kernel.Record, uint64, error) {
	if f.forgot {
		return nil, 0, errs.E("", errs.Range, "", nil)
	}
	return f.Records.Watch(ctx, prefix, since)
}

func TestViewMissesNoChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := &forgetful{Records: kernel.NewMemory()}
		var seen []string
		var revision uint64
		react := func() error { return nil }
		v := &View{Cache: New(records), Changed: func(_ context.Context, key string) error {
			seen = append(seen, key)
			return react()
		}}
		change := func(wantSynced bool) {
			t.Helper()
			revision, _ = records.Put(t.Context(), "k", []byte("v"), revision)
			synced := v.Sync(time.Second)
			if got, err := v.Get(t.Context(), "k"); err != nil || synced != wantSynced || synced && got.Revision != revision {
				t.Fatalf("synced %v at revision %d of %d: %v", synced, got.Revision, revision, err)
			}
		}
		change(true)
		change(true)
		records.forgot = true
		change(true)
		records.forgot, react = false, func() error { return errors.New("failed") }
		change(false)

		react = func() error { time.Sleep(5 * time.Second); return nil }
		start := time.Now()
		if first, second := v.Sync(time.Second), v.Sync(time.Second); first || second || time.Since(start) != time.Second {
			t.Errorf("two calls behind a slow round took %v", time.Since(start))
		}
		if !v.Sync(time.Minute) || !slices.Equal(seen, []string{"", "k", "", "k", "k"}) {
			t.Errorf("changes: %q", seen)
		}
	})
}
