package sim

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// run runs a program to its end.
func (m *fleetMount) run(program func(*fleetMount) error) {
	m.start(program)
	m.f.awaitPrograms()
}

// store changes the drive's state directly, which is much faster than through a mount.
func (f *fleet) store(op meta.Op) meta.Result {
	tx := f.replica.mem.Begin()
	defer tx.Discard()
	d, err := state.LoadDrive(tx, theDrive)
	if err != nil {
		f.t.Fatal(err)
	}
	res, err := d.Space().Apply(tx, tree.Stamp{Index: f.replica.applied, Now: f.wall(), Version: meta.MaxClusterVersion}, op)
	if err != nil {
		f.t.Fatal(err)
	}
	tx.Commit()
	return res
}

func (f *fleet) storeInode(parent meta.Ino, name string, mode uint32) meta.Ino {
	return f.store(&meta.Make{Parent: parent, Name: name, Mode: mode | 0o755, Excl: true}).(*meta.EntryResult).Attr.Ino
}

// storeTree makes a tree in which each directory has the entries 0 to width-1. The files named 0 have content.
func (f *fleet) storeTree(dir meta.Ino, width, depth int) {
	for i := range width {
		if depth > 1 {
			f.storeTree(f.storeInode(dir, fmt.Sprint(i), meta.ModeDir), width, depth-1)
			continue
		}
		file := f.storeInode(dir, fmt.Sprint(i), meta.ModeRegular)
		if i == 0 {
			f.store(&meta.Write{Ino: file, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}})
		}
	}
}

// TestOneFileOfAHugeDrive has the same limits for all sizes. Under the tag long, two drives have a million files.
func TestOneFileOfAHugeDrive(t *testing.T) {
	need.Time(t)
	const maxInodes = 400
	for _, shape := range []struct{ width, depth int }{
		{testsize.Of(10_000, 1_000_000), 1}, {testsize.Of(22, 100), 3}, {3, 7},
	} {
		t.Run(fmt.Sprintf("width=%d,depth=%d", shape.width, shape.depth), func(t *testing.T) {
			f := newFleet(t, fleetConfig{mounts: 1, fill: func(f *fleet) {
				f.storeTree(f.storeInode(meta.RootIno, "top", meta.ModeDir), shape.width, shape.depth)
			}})
			f.mounts[0].run(func(m *fleetMount) error { return m.readText("top" + strings.Repeat("/0", shape.depth)) })
			f.runFor(2 * s) // for fetches that nothing waits for
			got := f.mounts[0].core.Stats()
			t.Logf("%d waits, %d cached inodes", got.Waits, got.Nodes)
			// One wait for each name, one for the root's attributes, and one for the content.
			maxWaits := uint64(shape.depth + 3)
			if got.Waits > maxWaits || got.Nodes > maxInodes {
				t.Errorf("want at most %d waits and %d inodes", maxWaits, maxInodes)
			}
		})
	}
}

func TestOnlyMountMovesDirectoriesLocally(t *testing.T) {
	for _, guests := range []bool{false, true} {
		var outer, sub meta.Ino
		f := newFleet(t, fleetConfig{mounts: 2, leaseless: 1, guests: guests, fill: func(f *fleet) {
			f.storeTree(f.storeInode(meta.RootIno, "src", meta.ModeDir), 5, 2)
			outer = f.storeInode(meta.RootIno, "outer", meta.ModeDir)
			f.storeInode(f.storeInode(outer, "middle", meta.ModeDir), "inner", meta.ModeDir)
		}})
		mount, rest := f.mounts[0], f.mounts[1]
		mount.run(func(m *fleetMount) error {
			_, srcErr := m.listDir("src")
			_, innerErr := m.listDir("outer/middle/inner")
			return errors.Join(srcErr, innerErr, m.mkdir("src/first"))
		})
		f.runFor(100 * ms) // the first change has requested the drive lease and credit
		mount.run(func(m *fleetMount) error { _, err := m.listDir("src"); return err })
		before := mount.core.Stats().Waits
		mount.run(func(m *fleetMount) (err error) {
			for i := range 5 {
				err = errors.Join(err, m.rename(fmt.Sprint("src/", i), fmt.Sprint("outer/middle/inner/", i)))
			}
			return err
		})
		if waits := mount.core.Stats().Waits - before; waits > 0 {
			t.Errorf("guests=%v: the moves took %d waits", guests, waits)
		}

		// The second rename shares no inode with the first, which is still in the mount's log, but would close a cycle.
		mount.run(func(m *fleetMount) error {
			if err := m.mkdir("src/new"); err != nil { // the move of a directory that nobody else knows is not sent at once
				return err
			}
			dir, err := m.create("src/new/sub", meta.ModeDir|0o755)
			if err == nil {
				sub = dir.ino
			}
			return err
		})
		f.runFor(1 * s)
		mount.run(func(m *fleetMount) error { return m.rename("src/new", "outer/middle/inner/new") })
		if mount.core.Stats().LogRecords == 0 {
			t.Fatal("the move is not in the log")
		}
		rest.run(func(m *fleetMount) error {
			if err := m.call(&meta.Rename{OldParent: outer, OldName: "middle", NewParent: sub, NewName: "middle"}).Err; !errs.Is(err, errs.Invalid) {
				return fmt.Errorf("the rename that closes a cycle gives %v", err)
			}
			_, err := m.resolve("outer/middle/inner/new/sub")
			return err
		})
		mount.run(func(m *fleetMount) error {
			if err := m.rename("outer", "outer/middle/inner/new/outer"); !errs.Is(err, errs.Invalid) {
				return fmt.Errorf("moving a directory into itself gives %v", err)
			}
			return nil
		})
		f.runFor(1 * s)
		if got := mount.core.Stats(); got.Lost > 0 || got.LogRecords > 0 {
			t.Errorf("guests=%v: %+v", guests, got)
		}
	}
}

// movingPlan is a plan with the drive lease in which the applications mostly create and move directories.
func movingPlan(i int) *Plan {
	p := NewPlan(*firstFlag + uint64(i))
	p.Leases, p.Bytes, p.Files = true, 0, 0
	p.solo, p.readOnly = true, false
	for j := range p.Steps {
		x := &p.Steps[j]
		if x.Kind >= Crash {
			continue
		}
		x.Kind = [...]Kind{Mkdir, Mkdir, Rename, Rename, Rename, Rename, Lookup, x.Kind}[j%8]
		if j%5 > 0 {
			x.Client = 0 // the mount that is often alone
		}
	}
	return p
}

// TestDirectoryMoves runs local moves of directories (rule C15) beside other clients, merges and faults.
// The oracle fails a run in which a log record is refused, as one that closes a cycle would be.
func TestDirectoryMoves(t *testing.T) {
	need.Time(t)
	moved := 0
	for i, res := range runAll(seedsUsual()/20, NoRule, movingPlan) {
		moved += res.Stats.movedDirs
		if res.Failure != nil {
			report(t, movingPlan(i), NoRule, res.Failure)
			t.FailNow()
		}
	}
	t.Logf("%d directories were moved locally", moved)
	if moved == 0 {
		t.Error("the seeds leave the moves out")
	}
}
