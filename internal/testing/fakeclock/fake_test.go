package fakeclock

import (
	"fmt"
	"reflect"
	"sync"
	"testing"
	"time"
)

func start() time.Time { return time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC) }

func TestFakeOrder(t *testing.T) {
	f := New(start())
	mono := f.Mono()
	var got []string
	note := func(name string) func() {
		return func() {
			got = append(got, fmt.Sprintf("%s@%v/%v", name, f.Now().Sub(start()), time.Duration(f.Mono()-mono)))
		}
	}
	f.AfterFunc(3*time.Second, note("c"))
	f.AfterFunc(time.Second, func() {
		note("a")()
		f.AfterFunc(time.Second, note("b1")) // due within the same Advance
		f.AfterFunc(time.Hour, note("late"))
	})
	f.AfterFunc(2*time.Second, note("b0")) // same time as b1, started first
	stopped := f.AfterFunc(time.Second, note("stopped"))
	if !stopped.Stop() || stopped.Stop() {
		t.Error("Stop tells the wrong state")
	}
	f.Advance(999 * time.Millisecond)
	if len(got) != 0 {
		t.Fatalf("fired early: %v", got)
	}
	f.Advance(9 * time.Second)
	want := []string{"a@1s/1s", "b0@2s/2s", "b1@2s/2s", "c@3s/3s"}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if w := f.Waiters(); w != 1 {
		t.Errorf("%d timers run, want 1", w)
	}
}

func TestFakeSetWall(t *testing.T) {
	f := New(start())
	mono := f.Mono()
	timer := f.NewTimer(time.Minute)
	f.SetWall(start().Add(-time.Hour))
	if f.Mono() != mono {
		t.Error("a jump of the wall clock moved Mono")
	}
	f.Advance(time.Minute)
	if at := <-timer.C(); !at.Equal(start().Add(-59 * time.Minute)) {
		t.Errorf("fired at %v", at)
	}
}

func TestFakeChannelTimer(t *testing.T) {
	f := New(start())
	timer := f.NewTimer(time.Second)
	f.Advance(time.Second)
	if !timer.Reset(time.Second) { // fired, never received: as if it still ran
		t.Error("Reset of a timer nobody received from says it did not run")
	}
	select {
	case <-timer.C():
		t.Fatal("a stale value after Reset")
	default:
	}
	f.Advance(time.Second)
	if at := <-timer.C(); !at.Equal(start().Add(2 * time.Second)) {
		t.Errorf("fired at %v", at)
	}
	if timer.Stop() {
		t.Error("Stop of a timer that was received from says it ran")
	}
	if timer.Reset(0) {
		t.Error("Reset of a stopped timer says it ran")
	}
	f.Advance(0)
	<-timer.C()
}

func TestFakeAwaitWaiters(t *testing.T) {
	f := New(start())
	var wg sync.WaitGroup
	wg.Go(func() {
		<-f.NewTimer(time.Second).C()
		<-f.NewTimer(time.Second).C()
	})
	for range 2 {
		f.AwaitWaiters(1)
		f.Advance(time.Second)
	}
	wg.Wait()
}

func TestFakeMisuse(t *testing.T) {
	f := New(start())
	mustPanic := func(name string, fn func()) {
		defer func() {
			if recover() == nil {
				t.Errorf("%s: no panic", name)
			}
		}()
		fn()
	}
	mustPanic("negative", func() { f.Advance(-1) })
	f.AfterFunc(0, func() { mustPanic("nested", func() { f.Advance(1) }) })
	f.Advance(1)
}
