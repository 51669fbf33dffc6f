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

// peer plays the kernel.
type peer struct {
	t  *testing.T
	fd int
}

func (k peer) send(msg byte) {
	if _, err := unix.Write(k.fd, []byte{msg}); err != nil {
		k.t.Fatal(err)
	}
}

func (k peer) expect(want byte) {
	var got [1]byte
	_, err := unix.Read(k.fd, got[:])
	for err == unix.EINTR {
		_, err = unix.Read(k.fd, got[:])
	}
	if err != nil || got[0] != want {
		k.t.Fatalf("reply %q, %v; want %q", got, err, want)
	}
}

func (k peer) echo() {
	k.send('q')
	k.expect('q')
}

func (k peer) until(p *readers, what string, step func(), cond func() bool) {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); step() {
		p.mu.Lock()
		ok := cond()
		p.mu.Unlock()
		if ok {
			return
		}
	}
	k.t.Fatalf("never happened: %s", what)
}

func (k peer) hangUp(c *Conn) {
	c.Stop()
	if err := unix.Close(k.fd); err != nil { // wakes the readers
		k.t.Error(err)
	}
	if err := c.Close(); err != nil {
		k.t.Error(err)
	}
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
	k := peer{t, pair[1]}
	sleep := func() { time.Sleep(time.Millisecond) }

	k.until(p, "one worker serves a lone thread", k.echo, func() bool { return p.solo.active() && p.idle <= 1 })
	for range blocked {
		k.send('b')
	}
	k.until(p, "all requests run", sleep, func() bool { return h.blocked.Load() == blocked })
	k.echo()
	close(h.gate)
	for range blocked {
		k.expect('b')
	}
	k.until(p, "few readers are left, with no timer and no polling", sleep, func() bool {
		return p.idle >= 1 && p.idle <= maxIdle && !p.solo.armed && spin.Active() == 0
	})
	k.hangUp(c)
}

// Requests are served through the start and the end of an overload, also while others block.
func TestDispatcher(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(pair[0], Config{MaxWrite: 4096, IdleReaders: 2, Sparing: true, Log: slog.Default()})
	if err == nil {
		c.dev.poll, err = unix.Dup(pair[0]) // a socket has no clone
	}
	if err != nil {
		t.Fatal(err)
	}
	var overloaded atomic.Bool
	h, p, k := &gatedHandler{gate: make(chan struct{})}, &c.readers, peer{t, pair[1]}
	p.overloaded = overloaded.Load
	c.Start(h)
	for _, is := range []bool{true, false, true} {
		overloaded.Store(is)
		k.until(p, "the mode changes", k.echo, func() bool { return p.dispatching == is && (!is || p.idle == 1) })
		k.send('b')
		k.echo()
	}
	close(h.gate)
	for range 3 {
		k.expect('b')
	}
	k.hangUp(c)
}
