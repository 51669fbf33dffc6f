//go:build linux

package procfs

import (
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// MountID is a mount in a namespace.
type MountID struct{ space, id uint64 }

// NestedMounts finds the mounts that stand inside a file system, in any mount namespace. A scan visits every
// namespace of the host, so all file systems of a process should share one NestedMounts. The zero value is ready for use.
type NestedMounts struct {
	begun atomic.Uint32 // how many scans have begun

	mu      sync.Mutex // guards the other fields; held during a scan
	table   Everywhere
	seen    map[MountID]sighting
	inside  map[string][]MountID // by the device of the parent mount
	scanned time.Time
	err     error // of the last scan
}

type sighting struct {
	scan         uint32 // the last that saw the mount
	parentDevice string
}

// In returns the mounts directly inside the file system of a device, as a scan saw them that began no more than
// maxAge before the call. Callers that wait at the same time share one scan. The result must not be changed.
func (n *NestedMounts) In(device string, maxAge time.Duration) ([]MountID, error) {
	before := n.begun.Load()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.begun.Load() == before && time.Since(n.scanned) >= maxAge {
		n.scanned = time.Now()
		n.err = n.scan()
	}
	return n.inside[device], n.err
}

func (n *NestedMounts) scan() error {
	if n.seen == nil {
		n.seen = map[MountID]sighting{}
	}
	scan, total, changed := n.begun.Add(1), 0, n.err != nil
	err := n.table.Each(func(space, id uint64) {
		m := MountID{space, id}
		s, known := n.seen[m]
		if !known {
			_, parent, _ := n.place(m) // it may be unmounted already
			s.parentDevice, changed = parent.Device, true
		}
		n.seen[m] = sighting{scan, s.parentDevice}
		total++
	})
	if err != nil || !changed && total == len(n.seen) {
		return err
	}
	maps.DeleteFunc(n.seen, func(_ MountID, s sighting) bool { return s.scan != scan })
	n.inside = map[string][]MountID{}
	for m, s := range n.seen {
		n.inside[s.parentDevice] = append(n.inside[s.parentDevice], m)
	}
	return nil
}

func (n *NestedMounts) place(m MountID) (mount, parent Placed, err error) {
	if mount, err = n.table.Stat(m.space, m.id); err == nil {
		parent, err = n.table.Stat(m.space, mount.Parent)
	}
	return mount, parent, err
}

// Path returns the names that lead from the root of a device's file system to a mount, if that still stands inside.
func (n *NestedMounts) Path(device string, m MountID) (names []string, inside bool) {
	mount, parent, err := n.place(m)
	if err != nil || parent.Device != device {
		return nil, false
	}
	below := strings.TrimPrefix(mount.Dir, strings.TrimSuffix(parent.Dir, "/"))
	return strings.FieldsFunc(parent.Root+"/"+below, func(r rune) bool { return r == '/' }), true
}
