package fusetransport

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/spin"
)

// gatedHandler echoes messages. Those that begin with 'b' block, without saying so,
// until the gate opens.
type gatedHandler struct {
	blocked atomic.Int32
	gate    chan struct{}
}

type gatedJob struct {
	h   *gatedHandler
	msg byte
	to  Replier
}

func (h *gatedHandler) Accept(msg []byte, to Replier) Job { return gatedJob{h, msg[0], to} }
func (*gatedHandler) Ended(error)                         {}
func (gatedJob) Origin() (uint32, bool)                   { return 1, true }

func (j gatedJob) Run() {
	if j.msg == 'b' {
		j.h.blocked.Add(1)
		<-j.h.gate
	}
	j.to.Send([]byte{j.msg})
}

func TestReadersGrowAndShrink(t *testing.T) {
	const blocked, maxIdle = 20, 2
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(pair[0], Config{MaxWrite: 4096, IdleReaders: maxIdle, Sparing: true, Spin: 50 * time.Microsecond, Log: slog.Default()})
	if err != nil {
		t.Fatal(err)
	}
	h, p := &gatedHandler{gate: make(chan struct{})}, &c.readers
	c.Start(h)
	send := func(msg byte) {
		if _, err := unix.Write(pair[1], []byte{msg}); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want byte) {
		var got [1]byte
		_, err := unix.Read(pair[1], got[:])
		for err == unix.EINTR {
			_, err = unix.Read(pair[1], got[:])
		}
		if err != nil || got[0] != want {
			t.Fatalf("reply %q, %v; want %q", got, err, want)
		}
	}
	until := func(what string, step func(), cond func() bool) {
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); step() {
			p.mu.Lock()
			ok := cond()
			p.mu.Unlock()
			if ok {
				return
			}
		}
		t.Fatalf("never happened: %s", what)
	}
	sleep := func() { time.Sleep(time.Millisecond) }
	echo := func() { send('q'); expect('q') }

	until("one worker serves a lone thread", echo, func() bool { return p.solo.active() && p.idle <= 1 })
	for range blocked {
		send('b')
	}
	until("all requests run", sleep, func() bool { return h.blocked.Load() == blocked })
	echo()
	close(h.gate)
	for range blocked {
		expect('b')
	}
	until("few readers are left, with no timer and no polling", sleep, func() bool {
		return p.idle >= 1 && p.idle <= maxIdle && !p.solo.armed && spin.Active() == 0
	})
	c.Stop()
	if err := unix.Close(pair[1]); err != nil { // wakes the readers
		t.Error(err)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}
