package core

import "agentdrive/metaserver/meta"

// credit is what the session may use up without asking.
type credit struct {
	c *Client

	groups    []groupRange
	bytes     uint64
	files     uint64
	unlimited bool
	asked     bool // a Credit is on its way on this stream
	wanted    bool // back by the servers, who wait for it
	returning bool // it was given back, what was used of it is on its way to them
	notBefore Time // the servers had no more a moment ago
}

type groupRange struct{ next, end uint64 }

// Amounts of credit.
const (
	wantGroups = 64
	fewGroups  = 16
	wantBytes  = 256 << 20
	wantFiles  = 8192
)

func (x *credit) groupsLeft() (n uint64) {
	for _, g := range x.groups {
		n += g.end - g.next
	}
	return n
}

// low reports whether it is time to ask for more.
func (x *credit) low() bool {
	return x.groupsLeft() < fewGroups || !x.unlimited && (x.files < wantFiles/4 || x.bytes < wantBytes/4)
}

// want asks for credit when there is little.
func (cr *credit) want() {
	if cr.asked || cr.returning || cr.c.cfg.NoLeases || cr.c.cfg.Open.Capability.Mode != meta.ReadWrite ||
		cr.c.ses.phase != phaseReady || !cr.low() || cr.notBefore > cr.c.now {
		return
	}
	cr.asked = true
	f := &meta.Credit{Bytes: wantBytes, Files: wantFiles, Held: cr.held()}
	if cr.groupsLeft() < fewGroups {
		f.Groups = wantGroups
	}
	cr.c.send(f)
}

// held is what this session may still add to the drive without asking: what
// is left of its credit, and what it has done and the servers have not.
func (cr *credit) held() meta.Room {
	return meta.Room{
		Bytes: cr.bytes + uint64(cr.c.wb.buf.held),
		Files: cr.files + uint64(len(cr.c.log.recs)),
	}
}

// giveBack gives credit back that the servers need, and brings to them what
// was used of it.
func (cr *credit) giveBack() {
	cr.unlimited = false
	cr.wanted = cr.asked
	if cr.asked || cr.returning {
		return // the answer on its way brings more of it
	}
	cr.returning = true
	cr.bytes, cr.files = 0, 0
	cr.c.pins.flushUnpins(true) // deleted files take room until then
	cr.c.send(&meta.Credit{Held: cr.held()})
	for _, ino := range cr.c.wb.dirtyInos() {
		cr.c.wb.placeData(ino)
	}
	cr.c.log.after(cr.c.log.last, nil, func(err error) {
		cr.returning = false
		cr.notBefore = cr.c.now + refusalTime
		if err == nil && cr.c.ses.phase == phaseReady {
			cr.c.send(&meta.Credit{}) // since then everything went through the servers
		}
	})
}

// renew follows a Welcome: what was on its way is lost, and a limit may have
// been set that nobody told of. What is held was declared.
func (cr *credit) renew() {
	cr.asked, cr.wanted = false, false
	if cr.unlimited {
		cr.unlimited = false
		cr.want()
	}
}

func (cr *credit) onCredited(f *meta.Credited) {
	if f.Return {
		cr.giveBack()
		return
	}
	cr.asked = false
	if f.Groups > 0 {
		cr.groups = append(cr.groups, groupRange{f.FirstGroup, f.FirstGroup + uint64(f.Groups)})
	}
	cr.unlimited = f.Unlimited
	cr.bytes += f.Bytes
	cr.files += f.Files
	if cr.wanted {
		cr.giveBack()
	}
	if cr.low() {
		cr.notBefore = cr.c.now + refusalTime
	}
}

// spend takes bytes off the credit, or reports that there are not enough.
func (cr *credit) spend(bytes uint64) bool {
	defer cr.want()
	if cr.unlimited {
		return true
	}
	if cr.bytes < bytes {
		return false
	}
	cr.bytes -= bytes
	return true
}

// newIno takes a number for a child of dir; 0: there is none.
func (cr *credit) newIno(dir *node) meta.Ino {
	d, x := cr.c.cache.dirOf(dir), cr
	if !x.unlimited && x.files == 0 {
		cr.want()
		return 0
	}
	if d.group == 0 || d.slot >= 1<<meta.SlotBits {
		if x.groupsLeft() == 0 {
			cr.want()
			return 0
		}
		g := &x.groups[0]
		d.group, d.slot = g.next, 0
		if g.next++; g.next == g.end {
			x.groups = x.groups[1:]
		}
		cr.want()
	}
	if !x.unlimited {
		x.files--
		cr.want()
	}
	ino := meta.Ino(d.group<<meta.SlotBits | uint64(d.slot))
	d.slot++
	return ino
}
