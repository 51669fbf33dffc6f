package core

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// FindHotspots asks which inodes several sessions are competing for. Answer: HotspotsFound.
type FindHotspots struct{ Token Token }

// HotspotsFound answers FindHotspots with the worst few of each drive, the worst first.
type HotspotsFound struct {
	Token  Token
	Drives map[meta.DriveID][]Hotspot
}

// Hotspot is an inode that has blocked lock requests, or that one session has just changed while another used it.
type Hotspot struct {
	Ino      meta.Ino
	Sessions []meta.SessionID // the latest writers, and those that hold or want a lock; ascending
	Waiters  int              // blocked lock requests

	uses int // see inodeActivity
}

func (FindHotspots) event()   {}
func (HotspotsFound) effect() {}

const hotspotsPerDrive = 5

func (t *sessionTable) findHotspots(ev FindHotspots) {
	found := HotspotsFound{ev.Token, map[meta.DriveID][]Hotspot{}}
	for id, d := range t.drives { // the order does not matter
		found.Drives[id] = d.hotspots()
	}
	t.emit(found)
}

func (d *drive) hotspots() []Hotspot {
	byIno := map[meta.Ino]Hotspot{}
	for _, a := range d.contention.queue {
		recent := slices.DeleteFunc(slices.Clone(a.users), func(u inodeUser) bool { return d.now-u.at > d.contentionWindow() })
		// A run of changes by one session removes the other writers from users, but leaves lastOtherUse.
		if len(recent) > 1 || len(recent) == 1 && a.lastOtherUse > 0 && d.now-a.lastOtherUse <= d.contentionWindow() {
			spot := Hotspot{Ino: a.ino, uses: a.uses}
			for _, u := range recent {
				if u.session != 0 {
					spot.Sessions = append(spot.Sessions, u.session)
				}
			}
			byIno[a.ino] = spot
		}
	}
	for e := range d.locks.table.All() {
		if waiters := d.locks.table.Waiters(e.Lock.Ino); waiters > 0 {
			spot := byIno[e.Lock.Ino]
			spot.Ino, spot.Waiters, spot.Sessions = e.Lock.Ino, waiters, append(spot.Sessions, e.Session)
			byIno[spot.Ino] = spot
		}
	}
	spots := slices.SortedFunc(maps.Values(byIno), func(a, b Hotspot) int {
		return cmp.Or(cmp.Compare(b.Waiters, a.Waiters), cmp.Compare(b.uses, a.uses), cmp.Compare(a.Ino, b.Ino))
	})
	spots = spots[:min(len(spots), hotspotsPerDrive)]
	for i := range spots {
		slices.Sort(spots[i].Sessions)
		spots[i].Sessions = slices.Compact(spots[i].Sessions)
	}
	return spots
}
