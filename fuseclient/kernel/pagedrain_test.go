package kernel

import (
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient/core"
)

// An ordinary invalidation postpones a page whose WRITE is open. A drain must wait, whoever began the writeback.
func TestDrainWaitsForWriteback(t *testing.T) {
	for name, unmapped := range map[string]bool{"begun by the drain": false, "begun by munmap": true} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t, nil)
			ino := s.file("f", strings.Repeat("a", 4096))
			p := startDirty(t, s.path("f"))
			p.ask("x")
			s.fs.hang(anyOp[core.WriteFile]())
			if unmapped {
				must(t, p.in.Close())
				<-s.fs.held
			}
			drained := s.fs.invalidate(nil, core.Inval{Ino: ino, Drain: true})
			<-s.fs.invalidate(nil, core.Inval{Ino: ino}) // the WRITE may be waiting for a recall
			select {
			case <-drained:
				t.Error("the drain finished before the page was written")
			case <-time.After(100 * time.Millisecond): // long enough to postpone the page
			}
			s.fs.releaseHeld()
			<-drained
			s.set(func(fs *memFS) {
				if got := fs.inodes[ino].data[0]; got != 'x' {
					t.Errorf("the file begins with %q after the drain", got)
				}
			})
			s.m.conn.awaitWriteback(ino) // also on kernels that do not need it
			if !unmapped {
				must(t, p.in.Close())
			}
			must(t, p.cmd.Wait())
			s.end()
		})
	}
}
