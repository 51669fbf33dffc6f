package core

import (
	"github.com/tidwall/btree"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// Delays that nobody needs to tune.
const (
	unpinDelay   = Time(100e6) // pins given back wait so long for company
	ackDelay     = Time(1e9)   // acknowledgements wait so long for a frame to ride on
	lateDelay    = Time(200e6) // late copies wait so long for company
	againDelay   = Time(20e6)  // first pause after errs.Again; doubles to maxDelay
	maxDelay     = Time(1e9)   // longest pause between attempts of anything else
	quotaDelay   = Time(640e6) // until the room of what was given back is certain to be there
	maxRetry     = Time(250e6) // longest pause between streams: a new leader is found at once
	quietDelay   = Time(1e9)   // silence of a stream that owes an answer before it is questioned
	helloDelay   = Time(1e9)   // first wait for Welcome; doubles until one comes
	helloPeriods = 2           // RenewEvery periods to wait for Welcome at most
)

// Client is the step machine. It is not safe for concurrent use.
//
// Determinism: the effects depend on nothing but the configuration and the
// sequence of (now, event) pairs. Go maps are used for look-up only; whatever
// is iterated is a slice, a list or a B-tree.
type Client struct {
	cfg     Config
	now     Time
	started bool
	out     []Effect
	timerAt Time // of the last Timer effect; 0 = none pending

	reqs   btree.Map[ReqID, *request]
	writes uint64 // changes asked for so far
	stats  leaseStats

	// The components own their state. Each refers back to the Client for the clock,
	// the configuration, effects and the other components.
	ses      session
	ops      ops
	log      logbook
	leases   leases
	pins     pins
	credit   credit
	cache    inodeCache
	prefetch prefetcher
	reads    readPlanner
	wb       writeBack
	locks    fileLocks
	notify   invalidator
	watch    watcher

	shutdown *request // the Shutdown under way
	stopErr  error    // first data error during it

	quiescence quiescence
	journal    journal
}

// New makes a client that is not connected; the first Step asks for a stream.
func New(cfg Config) *Client {
	if cfg.NewBlockID == nil {
		panic("core: Config.NewBlockID is required")
	}
	setDefault(&cfg.MaxDirty, 256<<20)
	setDefault(&cfg.BlockSize, chunk.MaxBlock)
	setDefault(&cfg.Inline, meta.MaxInline)
	setDefault(&cfg.MaxPuts, 16)
	setDefault(&cfg.DirtyAge, Time(5e8))
	setDefault(&cfg.RenewEvery, Time(5e9))
	setDefault(&cfg.RetryAfter, Time(50e6))
	setDefault(&cfg.MaxNodes, 1<<20)
	cfg.Open.Leases = !cfg.NoLeases
	cfg.Strict = cfg.Strict || cfg.Open.Capability.Mode == meta.AppendOnly // only the servers know what exists
	c := &Client{cfg: cfg}
	c.ses.c, c.ops.c, c.log.c, c.leases.c, c.pins.c, c.credit.c = c, c, c, c, c, c
	c.cache.c, c.prefetch.c, c.notify.c, c.watch.c = c, c, c, c
	c.reads = readPlanner{c: c, maps: extentmap.New(mapsMax, c.log.durable)}
	c.wb = newWriteBack(c)
	c.locks = fileLocks{c: c, table: locks.New()}
	c.ses.nonce = cfg.Open.Nonce
	if c.ses.nonce == ([16]byte{}) {
		c.ses.nonce = [16]byte(cfg.NewBlockID())
	}
	c.ses.resetBackoff()
	c.cache.names.init()
	return c
}

func setDefault[T int | Time](p *T, v T) {
	if *p == 0 {
		*p = v
	}
}

// Step takes one event and returns what is to be done about it, in order. The
// slice is valid until the next Step. now never goes back; a smaller value is
// taken for the last one.
func (c *Client) Step(now Time, ev Event) []Effect {
	c.now = max(c.now, now)
	clear(c.out)
	c.out = c.out[:0]
	if !c.started {
		c.started = true
		c.say(StateConnecting, nil, "looking for the leader")
		c.ses.connect("", 0)
	}
	c.handle(ev)
	c.due()
	c.quiesceDue()
	c.wb.admit()
	c.wb.startPuts()
	c.pins.flushUnpins(false)
	c.pumpAll()
	c.finishShutdown()
	c.ses.expect()
	c.setTimer()
	c.flushJournal()
	return c.out
}

// pumpAll sends what may be sent: the log before the operations that come after
// it, and before the answers to recalls that name it.
func (c *Client) pumpAll() {
	c.notify.due()
	c.notify.purgeDue()
	c.notify.settleNames()
	c.leases.sendAcquires()
	c.log.pump()
	c.recallsDue()
	c.leases.releaseDead()
	c.ops.pump()
}

func (c *Client) handle(ev Event) {
	switch ev := ev.(type) {
	case Request:
		c.request(ev)
	case Cancel:
		c.cancel(ev.ID)
	case Forget:
		c.pins.forget(ev.Ino, ev.N)
	case OpenFile:
		c.wb.openFile(ev.Ino, false)
	case OpenWriteOnly:
		c.wb.openFile(ev.Ino, true)
	case Resized:
		c.watch.resized(ev)
	case CloseFile:
		c.wb.closeFile(ev.Ino)
	case StreamUp:
		c.ses.streamUp(ev.Stream)
	case StreamDown:
		c.ses.streamDown(ev)
	case FrameIn:
		c.frameIn(ev)
	case BlockStored:
		c.wb.blockStored(ev)
	case BlockLate:
		c.wb.blockLate(ev)
	case BlockFailed:
		c.wb.blockFailed(ev)
	case Invalidated:
		c.notify.invalidated(ev.Token)
	case Inherit:
		c.inherit(ev)
	case Wake:
		c.quiescence.leaving = c.quiescence.on
	case SetToken:
		c.ses.setToken(ev.Token)
	case ClusterVersion:
		c.prefetch.enabled = ev.Version >= meta.ClusterV2
		c.watch.enable(ev.Version >= meta.ClusterV3)
	case Tick:
		if now := c.now; now >= c.timerAt {
			c.timerAt = 0
		}
	default:
		panic("core: unknown event")
	}
}

func (c *Client) emit(e Effect) { c.out = append(c.out, e) }

func (c *Client) send(f meta.Frame) { c.emit(Send{Stream: c.ses.stream, Frame: f}) }

// due does what the time asks for. Whatever has a moment is checked here on
// every step, so a late or missing Tick delays but never loses anything.
func (c *Client) due() {
	c.ses.due()
	c.leases.due()
	c.ops.due()
	c.wb.lateDue()
	c.wb.expire()
}

// setTimer asks for a Tick at the nearest moment that has work.
func (c *Client) setTimer() {
	var at Time
	want := func(t Time) {
		if t != 0 && (at == 0 || t < at) {
			at = t
		}
	}
	c.ses.timers(want)
	if c.ses.phase != phaseEnded {
		c.leases.timers(want)
		c.notify.timers(want)
		c.log.timers(want)
	}
	if c.ses.phase != phaseEnded {
		if e := c.wb.buf.aged.Front(); e != nil {
			want(e.Value.(*file).since + c.cfg.DirtyAge)
		}
		if len(c.ops.delayed) > 0 {
			want(c.ops.delayed[0].at)
		}
	}
	if c.ses.phase == phaseReady {
		want(c.pins.flushAt)
		want(c.ops.ackAt)
		want(c.wb.late.flushAt)
	}
	if at == 0 || at == c.timerAt {
		return
	}
	c.timerAt = at
	c.emit(Timer{At: at})
}

// say emits a Notice unless it repeats the last one.
func (c *Client) say(s State, err *errs.Error, text string) {
	n := Notice{State: s, Err: err, Text: text}
	last := c.ses.said
	if last.State == n.State && last.Text == n.Text && (last.Err == nil) == (err == nil) &&
		(err == nil || last.Err.Kind == err.Kind) {
		return
	}
	c.ses.said = n
	c.emit(n)
}

// Stats are numbers for status and for tests.
type Stats struct {
	State      State
	Session    meta.SessionID
	Requests   int // without an answer
	InFlight   int // operations sent and unanswered
	Dirty      int // bytes of memory that buffered data costs
	Files      int // file records
	Pins       int // inodes kept at the servers: for the kernel, a lease or unpublished data
	Referenced int // those of them that the kernel references

	UnpublishedFiles int // files with data that the servers do not have yet
	UnpublishedBytes int // bytes of it

	Nodes       int    // inodes that something is known of
	ReadLeases  int    // held
	WriteLeases int    // held
	Local       uint64 // requests answered at once
	Waits       uint64 // replies that requests waited for
	LogRecords  int    // delegated operations that are not durable yet
	LogBytes    int
	Recalls     uint64 // received
	Lost        uint64 // operations, and files with data, that ended with their session
}

// Add adds the numbers of another client; State and Session stay.
func (s *Stats) Add(o Stats) {
	s.Requests += o.Requests
	s.InFlight += o.InFlight
	s.Dirty += o.Dirty
	s.Files += o.Files
	s.Pins += o.Pins
	s.Referenced += o.Referenced
	s.UnpublishedFiles += o.UnpublishedFiles
	s.UnpublishedBytes += o.UnpublishedBytes
	s.Nodes += o.Nodes
	s.ReadLeases += o.ReadLeases
	s.WriteLeases += o.WriteLeases
	s.Local += o.Local
	s.Waits += o.Waits
	s.LogRecords += o.LogRecords
	s.LogBytes += o.LogBytes
	s.Recalls += o.Recalls
	s.Lost += o.Lost
}

// leaseStats are the counters of Stats that only grow.
type leaseStats struct{ Local, Waits, Recalls, Lost uint64 }

// Stats describes the client now.
func (c *Client) Stats() Stats {
	s := Stats{
		State: c.ses.state(), Session: c.ses.id, Requests: c.reqs.Len(), InFlight: c.ops.flight.Len(),
		Dirty: c.wb.buf.held, Files: c.wb.files.Len(), Pins: c.pins.table.Len(),
	}
	s.Local, s.Waits, s.Recalls, s.Lost = c.stats.Local, c.stats.Waits, c.stats.Recalls, c.stats.Lost
	s.LogRecords, s.LogBytes = len(c.log.recs), c.log.bytes
	c.pins.table.Scan(func(_ meta.Ino, p pin) bool {
		if p.kernel > 0 {
			s.Referenced++
		}
		return true
	})
	s.Nodes = c.leases.table.Len()
	c.leases.table.Scan(func(_ meta.Ino, n *node) bool {
		switch n.lease {
		case meta.LeaseRead:
			s.ReadLeases++
		case meta.LeaseWrite:
			s.WriteLeases++
		}
		return true
	})
	c.wb.files.Scan(func(_ meta.Ino, f *file) bool {
		n := f.dirty.bytes
		for _, p := range f.parts {
			n += p.bytes
		}
		if n > 0 {
			s.UnpublishedFiles++
			s.UnpublishedBytes += n
		}
		return true
	})
	return s
}
