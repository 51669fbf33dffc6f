package core

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// credit is the quota and the inode numbers that the servers have given to the
// session in advance, for local operations.
type credit struct {
	c *Client

	groups        []groupRange
	groupsAsked   uint32 // by the last request for groups
	bytes         uint64
	files         uint64
	unlimited     bool
	noQuota       bool // the last word from the servers was unlimited; a new stream does not reset it
	requested     bool // a Credit request is in flight on this stream
	returnPending bool // the servers want the credit back, once that request is answered
	returning     bool // the credit was returned, and the changes that used it are being flushed
	notBefore     Time // back-off after the servers had too little to give

	waiting []func() // run when the request in flight is answered or lost
}

type groupRange struct{ next, end uint64 }

// Amounts of credit.
const (
	minGroups = 64 // in the first request; each further one asks for twice as many
	maxGroups = 1024
	wantBytes = 256 << 20
	wantFiles = 8192
)

func (x *credit) groupsLeft() (n uint64) {
	for _, g := range x.groups {
		n += g.end - g.next
	}
	return n
}

// needsGroups reports whether to request groups. Each new directory takes one, and the answer waits for
// the log. So a mount that keeps creating directories, as for npm, asks for more, and earlier.
func (x *credit) needsGroups() bool {
	return x.groupsLeft() < uint64(max(minGroups/4, x.groupsAsked/2))
}

// isLow reports whether it is time to request more credit.
func (x *credit) isLow() bool {
	return x.needsGroups() || !x.unlimited && (x.files < wantFiles/4 || x.bytes < wantBytes/4)
}

// refill requests more credit if it is low.
func (cr *credit) refill() {
	if cr.requested || cr.returning || cr.c.cfg.NoLeases || cr.c.cfg.Open.Capability.Mode != meta.ReadWrite ||
		cr.c.ses.phase != phaseReady || !cr.isLow() || cr.notBefore > cr.c.now {
		return
	}
	cr.requested = true
	f := &meta.Credit{Bytes: wantBytes, Files: wantFiles, Held: cr.outstanding()}
	if cr.needsGroups() {
		cr.groupsAsked = min(max(2*cr.groupsAsked, minGroups), maxGroups)
		f.Groups = cr.groupsAsked
	}
	cr.c.send(f)
}

// outstanding returns how much the session may still add to the servers' usage
// figures: its remaining credit plus its unpublished changes.
func (cr *credit) outstanding() meta.Room {
	var moved uint64
	for _, r := range cr.c.log.recs {
		moved += r.movedBytes
	}
	return meta.Room{
		Bytes: cr.bytes + uint64(cr.c.wb.buf.total) + moved,
		Files: cr.files + uint64(len(cr.c.log.recs)),
	}
}

// returnToServers gives up the remaining credit and flushes the changes that
// used credit. The servers ask for this when the drive is almost full.
func (cr *credit) returnToServers() {
	cr.unlimited, cr.noQuota, cr.bytes, cr.files = false, false, 0, 0
	cr.returnPending = cr.requested
	if cr.requested || cr.returning {
		return // onCredited calls again, to return what the pending reply brings
	}
	cr.returning = true
	cr.c.pins.flushUnpins(true) // deleted files count against the quota until they are unpinned
	cr.c.send(&meta.Credit{Held: cr.outstanding()})
	for _, ino := range cr.c.wb.dirtyInos() {
		cr.c.wb.logBufferedData(ino)
	}
	cr.c.log.afterDurable(cr.c.log.last, nil, func(err error) {
		cr.returning = false
		cr.notBefore = cr.c.now + refusalBackoff
		if err == nil && cr.c.ses.phase == phaseReady {
			cr.c.send(&meta.Credit{}) // all later changes went through the servers
		}
	})
}

// onWelcome resets the state for a new stream. A pending request is lost, and a
// quota may have been set while the stream was down, so the remaining credit is void.
func (cr *credit) onWelcome() {
	cr.requested, cr.returnPending = false, false
	if cr.unlimited || cr.bytes > 0 || cr.files > 0 {
		cr.unlimited, cr.bytes, cr.files = false, 0, 0
		cr.refill()
	}
	cr.wake()
}

// awaitsFirstGroups reports whether the session's first inode numbers are on their way.
func (cr *credit) awaitsFirstGroups() bool {
	return cr.requested && cr.groupsAsked == minGroups && cr.groupsLeft() == 0
}

func (cr *credit) wake() {
	waiting := cr.waiting
	cr.waiting = nil
	for _, fn := range waiting {
		fn()
	}
}

func (cr *credit) onCredited(f *meta.Credited) {
	if f.Return {
		cr.returnToServers()
		return
	}
	cr.requested = false
	if f.Groups > 0 {
		cr.groups = append(cr.groups, groupRange{f.FirstGroup, f.FirstGroup + uint64(f.Groups)})
	}
	cr.unlimited, cr.noQuota = f.Unlimited, f.Unlimited
	cr.bytes += f.Bytes
	cr.files += f.Files
	if cr.returnPending {
		cr.returnToServers()
	}
	if cr.isLow() {
		cr.notBefore = cr.c.now + refusalBackoff
	}
	cr.wake()
}

// spend pays for a write that may add bytes to n. It returns false if the servers must decide.
func (cr *credit) spend(n *node, w *WriteFile, bytes uint64) bool {
	defer cr.refill()
	switch {
	case cr.unlimited || bytes == 0:
		return true
	case cr.noQuota && w.Writeback && cr.c.wb.blocksInvalidation(n, w):
		return true // a recall need not wait for the credit of a new stream
	case cr.noQuota && w.Append && cr.c.wb.appends.isBuffering(w.Ino):
		return true // nor does the rest of a long append
	case cr.bytes < bytes:
		return false
	case cr.c.ses.root != meta.RootIno && (!n.attrValid || n.attr.Nlink > 1):
		return false // another name may be under a quota in which the credit is not reserved
	}
	cr.bytes -= bytes
	return true
}

// spendOnMove pays for a file that gets a name in another directory, which may have a
// quota of its own. ok is false if there is not enough credit. Call refill once the record is logged.
func (cr *credit) spendOnMove(n *node) (bytes uint64, ok bool) {
	if cr.unlimited {
		return 0, true
	}
	if !cr.coversMove(n) {
		return 0, false
	}
	cr.bytes -= n.attr.Bytes
	cr.files--
	return n.attr.Bytes, true
}

func (cr *credit) coversMove(n *node) bool {
	return cr.unlimited || cr.files > 0 && cr.bytes >= n.attr.Bytes
}

// newIno allocates an inode number for a child of dir. It returns 0 if there is
// no credit for one.
func (cr *credit) newIno(dir *node) meta.Ino {
	d, x := cr.c.cache.ensureDir(dir), cr
	if !x.unlimited && x.files == 0 {
		cr.refill()
		return 0
	}
	if d.group == 0 || d.slot >= 1<<meta.SlotBits {
		if x.groupsLeft() == 0 {
			cr.refill()
			return 0
		}
		g := &x.groups[0]
		d.group, d.slot = g.next, 0
		if g.next++; g.next == g.end {
			x.groups = x.groups[1:]
		}
		cr.refill()
	}
	if !x.unlimited {
		x.files--
		cr.refill()
	}
	ino := meta.Ino(d.group<<meta.SlotBits | uint64(d.slot))
	d.slot++
	return ino
}

// explainQuota words a refusal for a quota, whose Op is only for the leader. It passes other errors.
func explainQuota(err *errs.Error) *errs.Error {
	if err.Kind != errs.Quota {
		return err
	}
	return errs.E("quota exceeded", errs.Quota, err.Msg, err.Err).
		WithHint(cmp.Or(err.Hint, "delete files, or raise the quota with `agentdrive drive set DRIVE`"))
}
