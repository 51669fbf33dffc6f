package podinit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestPodLingersWhileItIsClaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{claimed: make(chan struct{}, 1)}
		ctx, terminate := context.WithCancel(t.Context())
		start := time.Now()
		time.AfterFunc(time.Hour, terminate)
		for i := range 4 {
			time.AfterFunc(time.Hour+time.Duration(i)*lingerLimit/2, func() { s.answer(t.Context(), OpClaim, []byte("{}")) })
		}
		(&Boot{claimed: s.claimed}).Linger(ctx)
		if got, want := time.Since(start), time.Hour+3*lingerLimit/2+lingerLimit; got != want {
			t.Errorf("it ended after %v, want %v", got, want)
		}
	})
}
