package store

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	badger "github.com/dgraph-io/badger/v4"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/pace"
	"agentdrive/replication/internal/badgerhooks"
)

const (
	// spacePoll is how often a compactor looks at the free space.
	spacePoll = 100 * time.Millisecond
	// idlePoll is how often it looks for work while there is none.
	idlePoll = 500 * time.Millisecond
	// urgentTables is the size of level 0 from which compactions do not rest. Each table makes scans slower,
	// and Badger stops commits at twice as many.
	urgentTables = 20
)

// compactor keeps compactions from filling the disk, which would be SIGBUS. Unless the largest
// would fit, it suspends Badger's own, and runs only steps for which it has borrowed the space:
// on request, and to keep level 0 small.
//
// It also suspends them while no level needs a compaction, because they look for work 40 times a second,
// and those wake-ups would be a third of an idle server's processor time.
//
// It runs the first compaction as a step, too. While one of Badger's workers compacts level 0, the other may merge
// the newer tables within that level. That merge drops tombstones unless a lower level overlaps it, and
// so would revive the deleted keys that the first compaction is moving down.
//
// Every compaction rests after each table, within the budget for background work. Badger splits a large
// compaction among five goroutines, which would otherwise take the processors from the applier.
type compactor struct {
	g         *generation
	hooks     badgerhooks.Hooks
	running   atomic.Bool // Badger also compacts while it opens and closes
	requests  chan *flattenRequest
	stopping  chan struct{}
	stopped   chan struct{}
	suspended atomic.Bool // for lack of space

	// Owned by run, and by the Flatten for which it waits.
	request  *flattenRequest // being served, or nil
	giveBack func()          // the space of the running step, or nil
	closing  bool            // stop waits for stopped
}

type flattenRequest struct {
	mayContinue func() error
	result      chan error
}

func newCompactor(g *generation, o Options) *compactor {
	c := &compactor{g: g, requests: make(chan *flattenRequest), stopping: make(chan struct{}), stopped: make(chan struct{})}
	urgent := func() bool { return !c.running.Load() || o.isStopped() || g.isCompactionUrgent() }
	c.hooks = badgerhooks.Hooks{
		Log:        o.Log.With("dir", g.dir),
		BeforeStep: c.beforeStep,
		AfterTable: func(took time.Duration) { _ = pace.Background.Spend(context.Background(), took, urgent) },
	}
	return c
}

// isCompactionUrgent reports whether commits may soon have to wait for a compaction.
func (g *generation) isCompactionUrgent() bool {
	return g.reserve.Low() || !g.reserve.HasScratch() || g.level0() >= urgentTables
}

// flatten merges all levels. It calls mayContinue before each step, and stops at its error.
// errs.NoSpace: it has stopped at a step that does not fit.
func (c *compactor) flatten(mayContinue func() error) error {
	request := &flattenRequest{mayContinue, make(chan error, 1)}
	c.requests <- request
	return <-request.result
}

// start follows opening the database.
func (c *compactor) start() {
	c.running.Store(true)
	go c.run()
}

// stop precedes closing the database.
func (c *compactor) stop() {
	c.running.Store(false)
	c.stopping <- struct{}{}
	<-c.stopped
}

func (c *compactor) run() {
	defer close(c.stopped)
	for !c.closing {
		if c.request == nil && !c.mustSuspend() && !c.isIdle() && c.g.hasLowerLevels() {
			c.wait(spacePoll)
			continue
		}
		err := c.hooks.Flatten(c.g.db)
		c.endStep()
		if err != nil {
			c.answer(badgerError("store.compact", c.g.dir, err))
			c.wait(spacePoll)
		} else {
			c.answer(nil)
		}
	}
}

// isIdle reports whether no level needs a compaction.
func (c *compactor) isIdle() bool {
	if !c.g.hasLowerLevels() {
		return !c.g.isLevel0Overfull()
	}
	return !slices.ContainsFunc(c.g.db.Levels(), func(l badger.LevelInfo) bool { return l.Score >= 1 })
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

// beforeStep waits for as long as Badger's own compactions are to stay suspended, and no step is due.
func (c *compactor) beforeStep() badgerhooks.Decision {
	c.endStep()
	for {
		task := pace.Background.Begin(func() bool { return !c.running.Load() })
		if c.request != nil {
			if err := c.request.mayContinue(); err != nil {
				c.answer(err)
			}
		}
		if c.request != nil || c.mustSuspend() && c.g.isLevel0Overfull() {
			err := c.borrow()
			if err == nil {
				return badgerhooks.Step
			}
			c.answer(err)
		}
		switch {
		case c.mustSuspend():
			_ = task.Rest(context.Background()) // a refused step has cost a scan, and has freed nothing
			c.wait(spacePoll)
			if c.closing {
				return badgerhooks.Halt // without space, the background compactions must not resume before the database is closed
			}
		case c.isIdle():
			c.wait(clock.UntilTick(time.Now(), idlePoll))
			if c.closing {
				return badgerhooks.Resume
			}
		case !c.g.hasLowerLevels():
			return badgerhooks.Step
		default:
			return badgerhooks.Resume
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
	next := badgerhooks.NextMerge(c.g.db)
	c.giveBack, err = c.g.reserve.Borrow(next.UpperBytes + next.LowerBytes)
	if errs.Is(err, errs.NoSpace) {
		c.giveBack, err = c.g.reserve.Borrow(next.UpperBytes + min(next.LowerBytes, next.KeptBytes(c.g.db, discardTs)))
	}
	return err
}
