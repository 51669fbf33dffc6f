package server

import (
	"context"
	"crypto/rand"
	"maps"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// processID tells the positions of this process from those of another, whose terms may recur after a recovery.
var processID = rand.Text()

// changedDrives reads the records of the names that have changed in group 0 after a position, and returns the next position.
// A name without a drive gets a record that is Deleting. If the changes are not known, it returns only that position.
func changedDrives(root *host, after meta.DrivesPosition) (drives []state.Drive, now meta.DrivesPosition, known bool, err error) {
	now.Process = processID
	term, leads := root.group.IsLeading()
	now.Term = term
	err = root.viewAt(func(v kv.View, applied uint64) error {
		var names []string
		now.Index = applied
		if leads && after.Process == now.Process && after.Term == now.Term {
			names, known = root.machine.ChangedNames(after.Index)
		}
		if known {
			drives, err = findDrives(v, names)
		}
		return err
	})
	return drives, now, known, err
}

func findDrives(v kv.View, names []string) (drives []state.Drive, _ error) {
	for _, name := range names {
		d, err := state.FindDrive(v, name)
		if errs.Is(err, errs.NotExist) {
			d = state.Drive{Name: name, Deleting: true}
		} else if err != nil {
			return nil, err
		}
		drives = append(drives, d)
	}
	return drives, nil
}

// changes answers meta.CallDriveChanges.
func (s *driveService) changes(ctx context.Context, after *meta.DrivesPosition) (*meta.DriveChangesReply, error) {
	root, err := s.replicas.leadingHost(ctx, 0)
	if err != nil {
		return nil, err
	}
	drives, now, known, err := changedDrives(root, *after)
	r := &meta.DriveChangesReply{Position: now, Known: known && len(drives) <= pageDrives}
	for _, d := range drives {
		if r.Known && isListed(&d) {
			r.Drives = append(r.Drives, driveInfo(d))
		} else if r.Known {
			r.Deleted = append(r.Deleted, d.Name)
		}
	}
	return r, err
}

// driveCounter counts the drives of each group, from the changes of their names. The zero value is ready.
type driveCounter struct {
	mu      sync.Mutex // guards the rest; held while group 0 is read
	seen    meta.DrivesPosition
	groupOf map[string]uint32
	counts  map[uint32]uint64
}

func (c *driveCounter) count(root *host) (map[uint32]uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	drives, now, known, err := changedDrives(root, c.seen)
	if err == nil && !known {
		c.seen, c.groupOf, c.counts = meta.DrivesPosition{}, map[string]uint32{}, map[uint32]uint64{}
		drives, err = read(root.view, state.Drives)
	}
	if err != nil {
		return nil, err
	}
	for _, d := range drives {
		if group, counted := c.groupOf[d.Name]; counted {
			c.counts[group]--
			delete(c.groupOf, d.Name)
		}
		if d.ID != 0 {
			c.counts[d.Group]++
			c.groupOf[d.Name] = d.Group
		}
	}
	c.seen = now
	return maps.Clone(c.counts), nil
}
