package replay

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestChangeDoesNotHangOnAStuckReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newRounds()
		wantWait := func(when string, want time.Duration) {
			start := time.Now()
			o.Await(nil)
			if got := time.Since(start); got != want {
				t.Errorf("%s, a change waited %v, want %v", when, got, want)
			}
		}
		o.setFollowing(true)
		wantWait("with a stuck replay", RoundTimeout)
		wantWait("after the timeout", 0)
		o.setFollowing(true)
		time.AfterFunc(time.Second, o.stop)
		wantWait("with a follower that fails", time.Second)
		o.setFollowing(true)
		time.AfterFunc(time.Second, func() { close(o.beginRound()) })
		wantWait("after the follower has recovered", time.Second)
	})
}
