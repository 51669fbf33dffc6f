package state

import (
	"fmt"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// forkChain is a project with a fork of a fork for each edit. It does the leader's background work after each fork.
type forkChain struct {
	*project
	deleting  bool // each ancestor
	settled   map[layers.Candidate]bool
	flattened int // keys that Flatten has written
}

// reading returns what fn has asked of the store.
func (c *forkChain) reading(fn func(v kv.View)) (spent cost) {
	v, err := c.db.View()
	c.must(err)
	defer v.Release()
	fn(costView{v, &spent})
	return spent
}

func (c *forkChain) do(op Internal) meta.Result { return c.apply(Item{Internal: op}) }

// extend replaces a file as an editor does, and continues in a fork.
func (c *forkChain) extend() {
	parent := c.drive
	f := c.files[int(parent)*37%len(c.files)]
	c.call(c.agent, inline(c.costWorld.create(c.agent, f.Dir, "new", meta.ModeRegular|0o644), 0, fmt.Sprint(parent)))
	c.call(c.agent, &meta.Rename{OldParent: f.Dir, OldName: "new", NewParent: f.Dir, NewName: f.Name})
	c.do(&CloseSession{Session: c.agent.session.Session})
	c.drive++
	c.do(&InitFork{Drive: c.drive, Name: fmt.Sprint(c.drive), From: meta.Version{Drive: parent}})
	open := meta.Open{Nonce: [16]byte{3, byte(c.drive), byte(c.drive >> 8)}, Capability: meta.Capability{Drive: c.drive, Path: "/"}}
	c.agent = &costAgent{session: c.do(&OpenSession{Open: open}).(*meta.SessionResult)}
	if c.deleting {
		c.do(&DropDrive{Drive: parent, Force: true})
	}
	c.flatten()
	for c.do(&Reclaim{Budget: 512}).(*meta.BytesResult).Data[0] == 0 {
	}
}

func (c *forkChain) flatten() {
	var candidates []layers.Candidate
	var unused []meta.LayerID
	var err error
	c.reading(func(v kv.View) { candidates, unused, err = layers.SurveyShortcuts(v) })
	c.must(err)
	for _, id := range unused {
		c.do(&DropShortcut{id})
	}
	for _, candidate := range candidates {
		for !c.settled[candidate] {
			op, before := &Flatten{Layer: candidate.Layer, Budget: 512}, c.keys
			c.reading(func(v kv.View) { op.To, err = candidate.Plan(v) })
			c.must(err)
			c.settled[candidate] = op.To == 0
			if op.To != 0 {
				c.do(op)
			}
			c.flattened += c.keys - before
		}
	}
}

// find lists the whole tree as a new mount does, and returns the number of regular files.
func (c *forkChain) find(v kv.View, dir meta.Ino) (files int) {
	res, err := Read(v, c.drive, &meta.ListDir{Dir: dir, Limit: 1000})
	c.must(err)
	for _, e := range res.(*meta.ListResult).Page.Entries {
		if e.Attr.IsRegular() {
			files++
		} else if e.Name != "." && e.Name != ".." {
			files += c.find(v, e.Attr.Ino)
		}
	}
	return files
}

// firstFind returns the lookups of a find.
func (c *forkChain) firstFind(t *testing.T, log bool) int {
	if log {
		c.reopen()
	}
	began := processorTime(t)
	spent := c.reading(func(v kv.View) {
		if files := c.find(v, meta.RootIno); files != projectFiles {
			t.Fatalf("found %d files at depth %d", files, c.drive-1)
		}
	})
	if log {
		t.Logf("depth %d: find has %d gets and %d scans in %v; Flatten has written %d keys",
			c.drive-1, spent.gets, spent.scans, processorTime(t)-began, c.flattened)
	}
	return spent.gets + spent.scans
}

// The lookups of a find, and the keys that each generation adds, hardly grow with the depth of a chain.
func TestChainCost(t *testing.T) {
	need.Time(t)
	depth := testsize.Of(200, 1000)
	for name, deleting := range map[string]bool{"kept": false, "deleted": true} {
		t.Run(name, func(t *testing.T) {
			c := &forkChain{project: newProject(t, false), deleting: deleting, settled: map[layers.Candidate]bool{}}
			c.create()
			c.extend()
			first, worst := c.firstFind(t, true), 0
			for n := 2; n <= depth; n++ {
				c.extend()
				if n == 32 || n == depth || n%17 == 0 {
					worst = max(worst, c.firstFind(t, n == 32 || n == depth))
				}
			}
			t.Logf("the worst find has %d lookups", worst)
			if worst > 2*first {
				t.Errorf("a find has up to %d lookups, and %d at depth 1", worst, first)
			}
			if c.flattened > 200*depth {
				t.Errorf("Flatten has written %d keys for %d generations", c.flattened, depth)
			}
			c.reading(func(v kv.View) {
				problem := func(text string) { t.Error(text) }
				c.must(CheckFamilies(v, problem))
				c.must(tree.CheckBlocks(v, problem))
				entries := 0
				c.must(layers.Each(v, []byte{'f'}, []byte{'f' + 1}, func(_, _ []byte) error { entries++; return nil }))
				t.Logf("shortcuts have %d entries", entries)
				if deleting && entries > 10*depth {
					t.Errorf("%d entries of shortcuts are left", entries)
				}
			})
		})
	}
}
