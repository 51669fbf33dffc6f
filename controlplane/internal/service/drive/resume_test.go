package drive

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

func TestMergeOutlastsItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var merges keyedMerges
		var applied atomic.Uint64
		ask := func(key, call string, takes, patience time.Duration) (meta.MergeReply, error) {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			return merges.runOnce(ctx, mergeKey{key: key}, call, func(ctx context.Context, _ uint64) (meta.MergeReply, error) {
				if err := retry.Sleep(ctx, takes); err != nil {
					return meta.MergeReply{}, err
				}
				return meta.MergeReply{Applied: true, Added: applied.Add(1)}, nil
			})
		}
		if _, err := ask("a", "merge", time.Minute, 40*time.Second); err == nil {
			t.Fatal("the client has not left")
		}
		for _, when := range []string{"while it runs", "afterwards"} {
			if reply, err := ask("a", "merge", time.Minute, 40*time.Second); err != nil || reply.Added != 1 {
				t.Errorf("%s: %+v, %v", when, reply, err)
			}
		}
		if _, err := ask("a", "undo", 0, time.Second); !errs.Is(err, errs.Invalid) {
			t.Errorf("a key was used twice: %v", err)
		}
		ask("", "merge", time.Minute, time.Second)
		ask("abandoned", "merge", 2*resumeWindow, time.Second)
		ask("canceled", "merge", time.Minute, time.Second)
		merges.forget(mergeKey{key: "canceled"}, nil)
		time.Sleep(3 * resumeWindow)
		merges.mu.Lock()
		defer merges.mu.Unlock()
		if applied.Load() != 1 || len(merges.all) != 0 {
			t.Errorf("%d merges were applied, and %d are kept", applied.Load(), len(merges.all))
		}
	})
}
