// Package sample is input for TestTracesShowWhichTestsStartGoroutines.
package sample

import (
	"runtime"
	"testing"
	"time"
)

func TestSubtests(t *testing.T) {
	t.Run("parallel", func(t *testing.T) { t.Parallel() })
}

func TestCollection(*testing.T) { runtime.GC() }

func TestGoroutine(*testing.T) {
	done := make(chan struct{})
	go close(done)
	<-done
}

func TestTimer(*testing.T) {
	done := make(chan struct{})
	time.AfterFunc(0, func() { close(done) })
	<-done
}
