//go:build linux

package sharedpages

import "agentdrive/fuseclient/core"

// leaseRequests get the leases that a READ lacks. Each is a read into the page cache at a share's session, which queues
// with the file's writers. When that read returns, the session has a lease or a recall, and so will invalidate the
// READ's pages before the next change, or else the session has given up (C6).
//
// The READ itself must not queue, because a writer's recall of another share may wait for the READ's locked pages.
type leaseRequests struct {
	answers   chan struct{} // nil until the requests are sent
	pending   int           // answers that have not been received
	cancelled chan struct{}
}

// send repeats a READ at the sessions of the shares, in the background. A READ does so only once.
func (l *leaseRequests) send(shares []Source, op any) {
	if l.answers != nil || len(shares) == 0 {
		return
	}
	l.answers, l.pending, l.cancelled = make(chan struct{}, len(shares)), len(shares), make(chan struct{})
	for _, s := range shares {
		read := op.(core.ReadFile)
		read.Ino = s.share.Ino
		go func() {
			s.session.Do(l.cancelled, read) // the next round sees the lease, or the error
			l.answers <- struct{}{}
		}()
	}
}

// finished reports whether the requests have been sent, and all have been answered.
func (l *leaseRequests) finished() bool { return l.answers != nil && l.pending == 0 }

func (l *leaseRequests) cancel() {
	if l.answers != nil {
		close(l.cancelled)
	}
}
