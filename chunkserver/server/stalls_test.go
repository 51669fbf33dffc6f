package server

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestStalledBucketGetsOnlyProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s stalls
		end := make(chan struct{})
		defer close(end)
		hang := func() {
			go s.run("", "s3://hung/a", func() error { <-end; return nil })
			synctest.Wait()
		}
		want := func(when, location string, want error) {
			t.Helper()
			if err := s.run("", location, func() error { return nil }); !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", when, err, want)
			}
		}
		hang()
		want("before the stall", "s3://hung/b", nil)
		time.Sleep(2 * stallTime)
		hang()
		want("right after a probe", "s3://hung/b", errStalled)
		want("another bucket", "s3://other", nil)
		time.Sleep(stallProbeInterval)
		want("the next probe", "s3://hung/b", nil)
		want("after an answer", "s3://hung/b", nil)
	})
}
