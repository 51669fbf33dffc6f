package fusetransport

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// stalledHandler accepts the message 's' only when the gate opens, like a worker that gets no processor.
type stalledHandler struct {
	gate     chan struct{}
	accepted atomic.Bool
}

func (*stalledHandler) Ended(error) {}

func (h *stalledHandler) Accept(msg []byte, _ Replier) Job {
	if msg[0] == 's' {
		<-h.gate
		h.accepted.Store(true)
	}
	return nil
}

func TestCatchUp(t *testing.T) {
	for name, sparing := range map[string]bool{"blocking": false, "sparing": true} {
		t.Run(name, func(t *testing.T) {
			pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			c, err := New(pair[0], Config{MaxWrite: 4096, IdleReaders: 2, Sparing: sparing, Log: slog.Default()})
			if err != nil {
				t.Fatal(err)
			}
			h, k := &stalledHandler{gate: make(chan struct{})}, peer{t, pair[1]}
			wake := func() bool {
				k.send('w')
				return true
			}
			pauses := 0
			pause := func() {
				switch pauses++; pauses {
				case 5: // until now, the message was in the queue
					c.Start(h)
				case 20:
					close(h.gate)
				}
				time.Sleep(10 * time.Millisecond)
			}
			k.send('s')
			c.CatchUp(wake, pause)
			if !h.accepted.Load() {
				t.Fatalf("CatchUp returned after %d pauses, before the message was accepted", pauses)
			}
			c.CatchUp(wake, pause) // an idle worker must not make it wait forever
			k.hangUp(c)
		})
	}
}
