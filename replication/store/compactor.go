package store

import (
	"bytes"
	"cmp"
	"math"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	badger "github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/y"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

const (
	// flattenStepMessage is what Badger's Flatten, and nothing else, logs before each compaction.
	flattenStepMessage = "\n"
	// spacePoll is how often a compactor looks at the free space.
	spacePoll = 100 * time.Millisecond
	// idlePoll is how often it looks for work while there is none.
	idlePoll = 500 * time.Millisecond
	// retryRest is how many times longer a compactor rests than it took to refuse a step.
	retryRest = 9
	// pairOverhead bounds what a table needs for a pair beyond its key and value.
	pairOverhead = 32
	// maxWaitingTables is how far level 0 may grow during a burst of commits. Each table makes scans slower.
	maxWaitingTables = 20
)

// compactor keeps compactions from filling the disk, which would be SIGBUS. Unless the largest
// would fit, it suspends Badger's own, and runs only steps for which it has borrowed the space:
// on request, and to keep level 0 small.
//
// It also suspends them while no level needs a compaction, because they look for work 40 times a second,
// and those wake-ups would be a third of an idle server's processor time.
//
// And it keeps them suspended during a burst of commits, such as a large merge. A compaction runs in up to ten
// goroutines, which would leave the applier a small share of the processors, and so delay the commits of every drive.
// One later compaction also rewrites the level below less often than several earlier ones would.
//
// Badger has no interface for any of this. But Flatten suspends the background compactions until
// it returns, and calls the logger before each of its own. The compactor waits there, or ends the call.
type compactor struct {
	g         *generation
	requests  chan *flattenRequest
	stopping  chan struct{}
	stopped   chan struct{}
	suspended atomic.Bool // for lack of space

	// Owned by run, and by the Flatten for which it waits.
	request     *flattenRequest // being served, or nil
	giveBack    func()          // the space of the running step, or nil
	closing     bool            // stop waits for stopped
	fullBuffers uint64          // generation.fullBuffers at the last look
}

type flattenRequest struct {
	mayContinue func() error
	result      chan error
}

func newCompactor(g *generation) *compactor {
	return &compactor{g: g, requests: make(chan *flattenRequest), stopping: make(chan struct{}), stopped: make(chan struct{})}
}

// flatten merges all levels. It calls mayContinue before each step, and stops at its error.
// errs.NoSpace: it has stopped at a step that does not fit.
func (c *compactor) flatten(mayContinue func() error) error {
	request := &flattenRequest{mayContinue, make(chan error, 1)}
	c.requests <- request
	return <-request.result
}

// stop precedes closing the database.
func (c *compactor) stop() {
	c.stopping <- struct{}{}
	<-c.stopped
}

func (c *compactor) run() {
	defer close(c.stopped)
	for !c.closing {
		if c.request == nil && !c.mustSuspend() && !c.isIdle() {
			c.wait(spacePoll)
			continue
		}
		ended, failed := make(chan struct{}), false
		go func() {
			defer close(ended)
			err := c.g.db.Flatten(1)
			c.endStep()
			if err != nil {
				err = badgerError("store.compact", c.g.dir, err)
			}
			c.answer(err)
			failed = err != nil
		}()
		<-ended
		if failed {
			c.wait(spacePoll)
		}
	}
}

// isIdle reports whether Badger's own compactions would find nothing to do.
func (c *compactor) isIdle() bool {
	return !slices.ContainsFunc(c.g.db.Levels(), func(l badger.LevelInfo) bool { return l.Score >= 1 })
}

// yieldsToBurst reports whether commits have filled a buffer since the last call, and compactions can wait for them.
func (c *compactor) yieldsToBurst() bool {
	before := c.fullBuffers
	c.fullBuffers = c.g.fullBuffers.Load()
	return c.fullBuffers != before && canWait(c.g.db.Levels())
}

// canWait also requires that the reserve's ballast could hold the next compaction's output, in case another program fills the disk.
func canWait(levels []badger.LevelInfo) bool {
	base := slices.IndexFunc(levels, func(l badger.LevelInfo) bool { return l.IsBaseLevel })
	return levels[0].NumTables < maxWaitingTables && levels[0].Size+levels[base].Size < disk.HeldScratch
}

func (c *compactor) mustSuspend() bool {
	short := !c.g.reserve.HasScratch()
	c.suspended.Store(short)
	return short
}

// wait returns at a request, at stop, or after a pause.
func (c *compactor) wait(pause time.Duration) {
	select {
	case <-c.stopping:
		c.closing = true
	case c.request = <-c.requests:
	case <-time.After(pause):
	}
}

// beforeStep returns when Flatten may take its next step.
func (c *compactor) beforeStep() {
	c.endStep()
	for {
		began := time.Now()
		if c.request != nil {
			if err := c.request.mayContinue(); err != nil {
				c.answer(err)
			}
		}
		if c.request != nil || c.mustSuspend() && c.g.level0() > c.g.db.Opts().NumLevelZeroTables {
			err := c.borrow()
			if err == nil {
				return
			}
			c.answer(err)
		}
		switch {
		case c.mustSuspend():
			c.wait(spacePoll + retryRest*time.Since(began))
			if c.closing {
				close(c.stopped)
				select {} // without space, the background compactions must not resume before the database is closed
			}
		case c.yieldsToBurst(), c.isIdle():
			c.wait(idlePoll)
			if c.closing {
				runtime.Goexit()
			}
		default:
			runtime.Goexit() // the deferred call in Flatten resumes the background compactions
		}
	}
}

func (c *compactor) answer(err error) {
	if c.request != nil {
		c.request.result <- err
		c.request = nil
	}
}

func (c *compactor) endStep() {
	if c.giveBack != nil {
		c.giveBack()
		c.giveBack = nil
		c.g.reserveFor(c.g.tableBytes())
	}
}

// borrow gets the space for the next step. It starts again if a flush has enlarged
// that step during the scan, or during the wait for another borrower.
func (c *compactor) borrow() error {
	for {
		tables := c.g.level0()
		if err := c.borrowOnce(); err != nil || c.g.level0() == tables {
			return err
		}
		c.endStep()
	}
}

// borrowOnce gets the space for the output of the next step. It is at most the input,
// and much less after deletions, but telling that takes a scan.
func (c *compactor) borrowOnce() (err error) {
	discardTs := c.g.discardTs.Load() // first, so that the tables have all versions up to it
	next := nextMerge(c.g.db)
	c.giveBack, err = c.g.reserve.Borrow(next.upperBytes + next.lowerBytes)
	if errs.Is(err, errs.NoSpace) {
		c.giveBack, err = c.g.reserve.Borrow(next.upperBytes + min(next.lowerBytes, next.keptBytes(c.g.db, discardTs)))
	}
	return err
}

// merge is a compaction of some tables into the level below them.
type merge struct {
	first, last            []byte // of the keys of the upper tables
	upperBytes, lowerBytes int64
	edgeBytes              int64 // of the lower tables that also have other keys
}

// nextMerge returns the step that Flatten takes next: all of level 0, or else the
// oldest tables of the highest level, of which it takes one.
func nextMerge(db *badger.DB) (m merge) {
	tables := db.Tables() // by level
	if len(tables) == 0 {
		return m
	}
	level := tables[0].Level
	upper := slices.DeleteFunc(slices.Clone(tables), func(t badger.TableInfo) bool { return t.Level != level })
	below := level + 1
	if level == 0 {
		below = slices.IndexFunc(db.Levels(), func(l badger.LevelInfo) bool { return l.IsBaseLevel })
	} else if level == db.Opts().MaxLevels-1 {
		return m
	} else {
		oldest := slices.MinFunc(upper, func(a, b badger.TableInfo) int { return cmp.Compare(a.MaxVersion, b.MaxVersion) })
		upper = slices.DeleteFunc(upper, func(t badger.TableInfo) bool { return t.MaxVersion != oldest.MaxVersion })
	}
	for _, t := range upper {
		first, last := y.ParseKey(t.Left), y.ParseKey(t.Right)
		if m.first == nil || bytes.Compare(first, m.first) < 0 {
			m.first = first
		}
		if bytes.Compare(last, m.last) > 0 {
			m.last = last
		}
		m.upperBytes += int64(t.OnDiskSize)
	}
	for _, t := range tables {
		first, last := y.ParseKey(t.Left), y.ParseKey(t.Right)
		if t.Level != below || bytes.Compare(first, m.last) > 0 || bytes.Compare(last, m.first) < 0 {
			continue
		}
		m.lowerBytes += int64(t.OnDiskSize)
		if bytes.Compare(first, m.first) < 0 || bytes.Compare(last, m.last) > 0 {
			m.edgeBytes += int64(t.OnDiskSize)
		}
	}
	return m
}

// keptBytes bounds what the merge keeps of the lower tables: the versions above discardTs, and
// of each key the newest other one. It stops counting at lowerBytes.
func (m merge) keptBytes(db *badger.DB, discardTs uint64) int64 {
	txn := db.NewTransactionAt(math.MaxUint64, false)
	defer txn.Discard()
	it := txn.NewIterator(badger.IteratorOptions{AllVersions: true})
	defer it.Close()
	kept := m.edgeBytes
	var settled []byte // the key whose older versions are dropped
	for it.Seek(m.first); it.Valid() && kept < m.lowerBytes && bytes.Compare(it.Item().Key(), m.last) <= 0; it.Next() {
		item := it.Item()
		if bytes.Equal(item.Key(), settled) {
			continue
		}
		if item.Version() <= discardTs {
			settled = item.KeyCopy(settled)
		}
		if !item.IsDeletedOrExpired() {
			kept += item.EstimatedSize() + pairOverhead
		}
	}
	return kept
}
