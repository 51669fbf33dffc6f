//go:build linux

package kernel

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/errs"
	"agentdrive/internal/procs"
)

// A replayed UNLINK looks like any other. Only its thread's id tells it apart, so two rules keep it
// from reaching the drive:
//
//   - The thread makes no call before it has seen that its requests are recognised. They are not if this
//     process is in another process namespace than the one that mounted.
//   - The id is recorded for the next daemon first. That one refuses the requests that the thread left behind.

// deadReplayers are the replaying threads of earlier daemons.
type deadReplayers struct {
	threads map[uint32]bool
	until   time.Time // their ids may be reused afterwards
}

// deadReplayerTime is how long a killed thread may take to withdraw a request that no daemon has read.
const deadReplayerTime = 10 * time.Second

func (d *deadReplayers) made(h header) bool {
	return d.threads[h.pid] && (h.unique&resentBit != 0 || time.Now().Before(d.until))
}

func replayerKey(thread uint32) savedKey { return savedKey{savedReplayer, [3]uint64{uint64(thread)}} }

// inheritReplayer is called for each record of an earlier daemon's thread, before any request is read.
func (e *events) inheritReplayer(thread uint32) {
	d := &e.deadReplayers
	if d.threads == nil {
		d.threads = map[uint32]bool{}
	}
	d.threads[thread] = true
}

// expireReplayers is called when this daemon begins to read requests.
func (e *events) expireReplayers() {
	e.deadReplayers.until = time.Now().Add(deadReplayerTime)
	for thread := range e.deadReplayers.threads {
		e.c.goNotify(func() {
			select {
			case <-time.After(deadReplayerTime):
				e.c.saved.remove(replayerKey(thread))
			case <-e.c.ended:
			}
		})
	}
}

// onReplayThread calls fn on a thread whose requests the stage answers, with a descriptor of the mount's root.
func (e *events) onReplayThread(fn func(root int)) error {
	e.replaying.Lock()
	defer e.replaying.Unlock()
	procs.ExpectBlocking()
	// A mount of its own is writable, maps no ids, has nothing mounted inside, and does not keep the users' mount busy.
	private, privateErr := fusemount.MountAgain(e.c.dev.FD())
	if privateErr == nil {
		defer isolated.Close(private)
	}
	return isolated.Run(func() error {
		defer e.markReplayThread()()
		root, err := -1, privateErr
		if privateErr == nil {
			root, err = unix.Open(fmt.Sprintf("/proc/self/fd/%d", private), isolated.DirPath, 0)
		} else if e.c.self.dir != "" {
			root, err = e.c.self.findDir("/", e.c.self.dir, 0)
		}
		if err != nil {
			return err
		}
		defer isolated.Close(root)
		if _, err := isolated.Statx(root, unix.AT_STATX_FORCE_SYNC); err != nil {
			return err
		}
		if !e.recognised.Load() {
			return errs.E("kernel.replay", errs.Unsupported, "this daemon is in another process namespace than the one that mounted", nil)
		}
		fn(root)
		return nil
	})
}

// markReplayThread has the stage answer this thread's requests until end is called.
func (e *events) markReplayThread() (end func()) {
	thread := uint32(unix.Gettid())
	e.recognised.Store(false)
	isolated.Outside(func() { e.c.saved.put(replayerKey(thread), uint64(os.Getpid())) })
	e.replayThread.Store(thread)
	return func() {
		e.replayThread.Store(0)
		isolated.Outside(func() { e.c.saved.remove(replayerKey(thread)) })
	}
}
