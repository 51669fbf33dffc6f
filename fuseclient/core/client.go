package core

import (
	"math"

	"github.com/tidwall/btree"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// Fixed delays.
const (
	unpinDelay        = Time(100e6) // unpins are batched for this long
	ackDelay          = Time(1e9)   // acknowledgements wait this long for a frame to piggyback on
	lateAckDelay      = Time(200e6) // reports of late replicas are batched for this long
	againDelay        = Time(20e6)  // first back-off after errs.Again; doubles up to maxDelay
	maxDelay          = Time(1e9)   // longest back-off before an operation is retried
	quotaDelay        = Time(640e6) // time for the servers to free the quota of unpinned inodes
	maxReconnectDelay = Time(250e6) // longest reconnect back-off, except for outageDelay; short, to find a new leader quickly
	maxRenewals       = 24          // unanswered renewals, beyond which even a stream with other frames is abandoned
	welcomeTimeout    = Time(1e9)   // first wait for Welcome; doubles with each attempt
	welcomePeriods    = 2           // longest wait for Welcome, in RenewEvery periods
)

// Client is the state machine. It is not safe for concurrent use.
//
// It is deterministic: the effects depend only on the configuration and the
// sequence of (now, event) pairs. Go maps are used only for lookup; all
// iteration is over slices, lists and B-trees.
type Client struct {
	cfg     Config
	now     Time
	started bool
	effects []Effect
	timerAt Time // time of the last Timer effect; 0 if none is pending

	reqs          btree.Map[ReqID, *request]
	mutationCount uint64 // mutations requested so far
	stats         leaseStats
	limit         Memory

	// The components own their state. Each refers back to the Client for the clock,
	// the configuration, effects and the other components.
	ses      session
	ops      ops
	log      opLog
	writeLog writeLog
	leases   leases
	drive    driveLease
	blanket  blanketLease
	pins     pins
	credit   credit
	cache    inodeCache
	prefetch prefetcher
	reads    readPlanner
	wb       writeBack
	locks    fileLocks
	inval    invalidator
	watch    watcher
	slicer   timeSlicer

	databases databases
	own       ownRequests

	shutdown    *request // the Shutdown in progress
	shutdownErr error    // first data loss during the Shutdown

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
	setDefault(&cfg.MaxNodes, DefaultMaxNodes)
	setDefault(&cfg.MissEarns, missEarns)
	cfg.Open.Leases = !cfg.NoLeases
	cfg.Strict = cfg.Strict || cfg.Open.Capability.Mode == meta.AppendOnly // only the servers can enforce append-only
	c := &Client{cfg: cfg, limit: Memory{math.MaxInt, math.MaxInt}}
	c.ses.c, c.ops.c, c.log.c, c.leases.c, c.pins.c, c.credit.c = c, c, c, c, c, c
	c.cache.c, c.cache.absent.c, c.prefetch.c, c.inval.c, c.watch.c, c.slicer.c = c, c, c, c, c, c
	c.reads = readPlanner{c: c, maps: newMapCache(c)}
	c.wb, c.writeLog.c, c.drive.c, c.blanket.c = newWriteBack(c), c, c, c
	c.locks = fileLocks{c: c, table: locks.New()}
	c.databases.c = c
	c.ses.nonce = cfg.Open.Nonce
	if c.ses.nonce == ([16]byte{}) {
		c.ses.nonce = [16]byte(cfg.NewBlockID())
	}
	c.ses.resetBackoff()
	c.cache.recent.init()
	return c
}

func setDefault[T int | Time](p *T, v T) {
	if *p == 0 {
		*p = v
	}
}

// Step processes one event and returns the effects to carry out, in order. The
// slice is valid until the next Step. Time never goes back: if now is earlier
// than in the previous Step, the previous value is used.
func (c *Client) Step(now Time, ev Event) []Effect {
	c.now = max(c.now, now)
	clear(c.effects)
	c.effects = c.effects[:0]
	if !c.started {
		c.started = true
		c.emitNotice(StateConnecting, nil, "looking for the leader")
		c.ses.connect("", 0)
	}
	c.handleEvent(ev)
	c.runTimers()
	c.continueOwnRequests()
	c.advanceQuiesce()
	c.wb.admitBlocked()
	c.wb.appends.advance()
	c.wb.startUploads()
	c.pins.flushUnpins(false)
	c.sendPending()
	for c.slicer.retryBlocked() || c.continueOwnRequests() {
		c.wb.startUploads()
		c.sendPending()
	}
	c.wb.startUploads() // sending may have closed the open block
	c.advanceShutdown()
	c.ses.updateAwaiting()
	c.setTimer()
	c.flushJournal()
	return c.effects
}

// sendPending sends everything that is ready. The log goes first, because
// operations and recall acknowledgements refer to its sequence numbers.
func (c *Client) sendPending() {
	c.slicer.declare()
	c.drive.declare()
	c.prefetch.advance()
	c.inval.advance()
	c.inval.retryPurges()
	c.inval.finishNestedMounts()
	c.leases.sendAcquires()
	c.log.sendReady()
	c.writeLog.sendWanted()
	c.ackFlushedRecalls()
	c.leases.releaseQueued()
	c.ops.sendReady()
}

func (c *Client) handleEvent(ev Event) {
	switch ev := ev.(type) {
	case Request:
		c.handleRequest(ev)
	case Cancel:
		c.cancel(ev.ID)
	case Forget:
		c.pins.forget(ev.Ino, ev.N)
	case OpenFile:
		c.wb.openFile(ev.Ino, false)
	case OpenWriteOnly:
		c.wb.openFile(ev.Ino, true)
	case Resized:
		c.watch.onResized(ev)
	case CloseFile:
		c.wb.closeFile(ev.Ino)
		c.databases.onFileClosed(ev.Ino)
	case Database:
		c.databases.open(ev)
	case ReadFinished:
		c.slicer.onReadFinished(ev.Ino)
	case StreamUp:
		c.ses.streamUp(ev.Stream)
	case StreamDown:
		c.ses.streamDown(ev)
	case FrameIn:
		c.handleFrame(ev)
	case BlockStored:
		c.wb.onBlockStored(ev)
	case BlockLate:
		c.wb.onBlockLate(ev)
	case BlockFailed:
		c.wb.onBlockFailed(ev)
	case WriteLogAppended:
		c.writeLog.onAppended(ev)
	case Invalidated:
		c.inval.onInvalidated(ev.Token)
	case Inherit:
		c.inherit(ev)
	case Wake:
		c.quiescence.waking = c.quiescence.on
	case SetDrive:
		c.cfg.Open.Capability.Drive = ev.Drive
	case SetToken:
		c.ses.setToken(ev.Token)
	case ClusterVersion:
		c.prefetch.version = ev.Version
		c.wb.appends.announces = ev.Version >= meta.GateLongAppends
		c.watch.enable(ev.Version >= meta.GateWatch)
		c.cache.looksUpFiles = ev.Version >= meta.GateLookupFile
		c.writeLog.enabled = c.cfg.WriteLog && ev.Version >= meta.GateMountWriteLogs
		c.slicer.enabled = ev.Version >= meta.GateTimeSlices
		c.drive.enabled = ev.Version >= meta.GateDriveLease
		c.pins.reportsForgotten = ev.Version >= meta.GateForgottenPins
	case LimitMemory:
		c.limit = Memory(ev)
	case TunnelWindow:
		c.wb.buf.tunnelWindow = ev.Bytes
	case StreamProgress:
		c.ses.onProgress(ev)
	case DropCaches:
		c.dropCaches()
	case Tick:
		if now := c.now; now >= c.timerAt {
			c.timerAt = 0
		}
	default:
		panic("core: unknown event")
	}
}

func (c *Client) emit(e Effect) { c.effects = append(c.effects, e) }

func (c *Client) send(f meta.Frame) { c.emit(Send{Stream: c.ses.stream, Frame: f}) }

// runTimers does the work whose deadline has passed. It runs on every step, so
// a late or missing Tick delays work but never loses it.
func (c *Client) runTimers() {
	c.ses.runTimers()
	c.slicer.runTimers()
	c.leases.runTimers()
	c.reads.maps.SetLimit(c.maxMapBytes())
	c.ops.runTimers()
	c.wb.flushLateCopies()
	c.wb.publishAged()
}

// setTimer asks for a Tick at the earliest deadline.
func (c *Client) setTimer() {
	var at Time
	want := func(t Time) {
		if t != 0 && (at == 0 || t < at) {
			at = t
		}
	}
	c.ses.timers(want)
	if c.ses.phase != phaseEnded {
		c.slicer.timers(want)
		c.databases.timers(want)
		c.leases.timers(want)
		c.inval.timers(want)
		c.log.timers(want)
	}
	if c.ses.phase != phaseEnded {
		if e := c.wb.buf.aged.Front(); e != nil {
			want(e.Value.(*file).dirtySince + c.cfg.DirtyAge)
		}
		want(c.wb.open.closeAt)
		c.wb.appends.timers(want)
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

// emitNotice emits a Notice unless it repeats the last one.
func (c *Client) emitNotice(s State, err *errs.Error, text string) {
	n := Notice{State: s, Err: err, Text: text}
	last := c.ses.lastNotice
	if last.State == n.State && last.Text == n.Text && (last.Err == nil) == (err == nil) &&
		(err == nil || last.Err.Kind == err.Kind) {
		return
	}
	c.ses.lastNotice = n
	c.emit(n)
}

// Stats holds numbers for status and for tests.
type Stats struct {
	State      State
	Session    meta.SessionID
	Requests   int // unanswered
	InFlight   int // operations sent and unanswered
	Dirty      int // bytes of memory used by buffered data
	Files      int // file records
	Pins       int // inodes pinned at the servers for the kernel, a lease or unpublished data
	Referenced int // pinned inodes that the kernel references

	UnpublishedFiles int // files with data that the servers do not have yet
	UnpublishedBytes int // bytes of that data

	Nodes       int    // inodes in the lease table
	ReadLeases  int    // held
	WriteLeases int    // held
	Local       uint64 // requests answered at once
	Waits       uint64 // server replies that requests waited for
	LogRecords  int    // local operations that are not durable yet
	LogBytes    int
	Recalls     uint64 // received
	Postponed   uint64 // recalls that waited for the end of a time slice
	Lost        uint64 // operations and files whose changes were lost with their session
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
	s.Postponed += o.Postponed
	s.Lost += o.Lost
}

// leaseStats are the counters of Stats that only grow.
type leaseStats struct{ Local, Waits, Recalls, Postponed, Lost uint64 }

// Stats returns the client's current statistics.
func (c *Client) Stats() Stats {
	s := Stats{
		State: c.ses.state(), Session: c.ses.id, Requests: c.reqs.Len(), InFlight: c.ops.inFlight.Len(),
		Dirty: c.wb.buf.total, Files: c.wb.files.Len(), Pins: c.pins.table.Len(),
	}
	s.Local, s.Waits, s.Recalls, s.Lost = c.stats.Local, c.stats.Waits, c.stats.Recalls, c.stats.Lost
	s.Postponed = c.stats.Postponed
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

// breaksRule reports whether a test asked to violate this rule (Config.Break).
func (c *Client) breaksRule(rule string) bool { return c.cfg.Break != "" && c.cfg.Break == rule }
