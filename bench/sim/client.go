package sim

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"

	"agentdrive/chunkserver/chunk"
	client_core "agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

// unit is the grain at which content is verified, in bytes.
const unit = 256

// clientConfig draws small bounds, so that every mechanism works within a
// short run.
func clientConfig(rng *rand.Rand) client_core.Config {
	return client_core.Config{
		Group:      1,
		MaxDirty:   12<<10 + rng.IntN(5)*8<<10,
		BlockSize:  (18 + rng.IntN(3)*10) * unit, // above what travels inline
		Inline:     (16 + rng.IntN(3)*4) * unit,
		MaxPuts:    1 + rng.IntN(4),
		DirtyAge:   client_core.Time(span(rng, 10*ms, 400*ms)),
		RenewEvery: client_core.Time(400 * ms),
		RetryAfter: client_core.Time(10 * ms),
	}
}

// client is a mount: the adapter around one core, with a model kernel above.
type client struct {
	w    *world
	id   int
	name string
	rng  *rand.Rand

	core     *client_core.Client
	memory   writeMemory
	kernel   *kernel
	log      *mountLog // of the newest session, if the plan has write logs
	conn     *conn     // newest
	want     uint64    // number of the newest stream asked for
	leases   bool      // its daemon asks for leases
	incEpoch bool      // its kernel has FUSE_NOTIFY_INC_EPOCH
	keyless  bool      // it lacks the cluster key, so its sessions are untrusted
	paused   bool
	woken    int64 // when it went on after a pause
	inbox    []client_core.Event
	frozen   []func() // what the daemon would do if it were not stopped
	timer    uint64
	tries    int    // nodes asked, in turn
	blocks   uint64 // ids given out

	session      meta.SessionID
	epoch        uint64
	state        client_core.State
	lost         int     // sessions lost
	losses       []int64 // when
	staleWindows []staleWindow
	sentAt       map[uint64]int64 // of renewals; look-up only
	helloAt      int64
	valid        int64 // when the session expires, unless it is ended earlier
	goodbye      bool  // the end of the session was asked for
	inside       bool  // something is mounted inside: see mountsInside
	incarnations int   // daemons so far
	points       int   // effects carried out by all of them
}

func newClient(w *world, id int) *client {
	c := &client{w: w, id: id, name: fmt.Sprintf("c%d", id), rng: w.rand(fmt.Sprintf("client %d", id))}
	c.boot()
	return c
}

// boot starts a daemon and mounts.
func (c *client) boot() {
	c.incarnations++
	c.state, c.timer, c.goodbye, c.valid = "", c.timer+1, false, 0
	c.sentAt = map[uint64]int64{}
	cfg := clientConfig(c.rng)
	if c.w.plan.largeBlocks {
		cfg.BlockSize, cfg.MaxDirty = largeBlock, 2*largeBlock
	}
	cfg.Open = meta.Open{
		Capability: meta.Capability{Drive: theDrive, Path: "/"},
		Client:     meta.ClientInfo{Host: c.name},
	}
	mounted := c.drawSubtree()
	if mounted != nil {
		cfg.Open.Capability.Path += mounted.name
	}
	if c.readOnly() {
		cfg.Open.Capability.Mode = meta.ReadOnly
	}
	c.keyless = c.w.plan.Untrusted && c.rng.IntN(3) > 0
	if c.keyless && c.rng.IntN(2) == 0 {
		cfg.Open.Capability.Facts.Labels = map[string]string{meta.LabelUntrusted: "true"}
	}
	cfg.NewBlockID = c.newBlockID
	c.leases = c.takesLeases()
	cfg.NoLeases, cfg.WriteLog = !c.leases, c.writeLog()
	if c.w.plan.prefetch {
		if c.w.plan.Seed%2 == 1 {
			c.joinHost(&cfg)
		}
		cfg.PromptCloses = 2 * (c.id % 2)
		cfg.MissEarns = 32 << c.rng.IntN(8) // the trees are too small for the default to fetch much
		if c.rng.IntN(4) == 0 {
			cfg.MaxNodes = 4 + c.rng.IntN(40)
		}
	}
	c.incEpoch = c.rng.IntN(4) > 0
	cfg.IncEpoch = c.incEpoch
	cfg.Break = c.w.rule.client()
	cfg.Journal, c.memory = true, writeMemory{lent: map[client_core.ReqID][]byte{}}
	c.core = client_core.New(cfg)
	c.kernel = newKernel(c, mounted)
	c.later(0, c.kernel.findSubtrees)
	c.inside = false
	c.mountsInside()
	version := c.w.plan.clientVersion(c.rng)
	c.later(span(c.rng, 0, 50*ms), func() { c.post(client_core.ClusterVersion{Version: version}) })
}

func (c *client) readOnly() bool { return c.w.plan.readOnly && c.id == c.w.plan.Clients-1 }

func (c *client) writeLog() bool { return c.w.plan.writeLogs && c.leases && !c.readOnly() }

// later is after, void when the daemon dies.
func (c *client) later(d int64, fn func()) {
	incarnation := c.incarnations
	c.w.after(d, func() {
		if c.incarnations == incarnation && !c.kernel.dead {
			fn()
		}
	})
}

// daemon does something now, or when the daemon goes on.
func (c *client) daemon(fn func()) {
	if c.paused {
		c.frozen = append(c.frozen, fn)
		return
	}
	fn()
}

// kill ends the daemon. The kernel's caches and what applications do with them
// live on; upcalls fail.
func (c *client) kill() {
	k := c.kernel
	if k.dead || k.closing {
		return
	}
	c.w.note("kill %s", c.name)
	c.w.oracle.stats.Kills++
	c.pause(false)
	k.dead = true
	c.timer++
	c.lost++
	c.losses = append(c.losses, c.w.now)
	c.w.data.died(c)
	c.session = 0
	if c.conn != nil {
		c.w.net.breakConn(c.conn)
		c.conn = nil
	}
	c.want = 0
	k.abort()
}

// reborn starts the next daemon on the same host.
func (c *client) reborn() {
	if !c.kernel.dead {
		return
	}
	c.w.note("restart %s", c.name)
	c.boot()
}

func (c *client) newBlockID() (id chunk.BlockID) {
	c.blocks++
	binary.BigEndian.PutUint64(id[:], uint64(c.id)+1)
	binary.BigEndian.PutUint64(id[8:], c.blocks)
	return id
}

// post hands an event to the core.
func (c *client) post(ev client_core.Event) {
	if c.kernel.dead {
		return
	}
	if c.paused {
		c.inbox = append(c.inbox, ev)
		return
	}
	if in, ok := ev.(client_core.FrameIn); ok && in.Stream == c.want {
		if in.Frame = c.w.rule.toClient(c, in.Frame); in.Frame == nil {
			return
		}
		c.received(in.Frame)
		ev = in
	}
	c.step(ev)
}

// inject lets the core receive a frame that no server sent.
func (c *client) inject(stream uint64, f meta.Frame) {
	if !c.paused {
		c.step(client_core.FrameIn{Stream: stream, Frame: f})
	}
}

// step carries out what the core asks for.
func (c *client) step(ev client_core.Event) {
	// Effects alias memory that the next Step reuses; none of them leads to a
	// Step at once.
	for _, ef := range c.memory.follow(c.core.Step(client_core.Time(c.w.now), c.memory.lend(ev))) {
		c.do(ef)
		c.points++
		if c.struck() {
			return
		}
	}
	if err := c.core.CheckInvariants(); err != nil {
		c.w.fail("%s: %v", c.name, err)
	}
}

// struck carries out the plan's Strike when its point has come, and reports
// whether the daemon died of it.
func (c *client) struck() bool {
	x := &c.w.plan.Strike
	if c.id != x.Client || c.points != x.Point || c.incarnations > 1 {
		return false
	}
	if x.Kind == Kill {
		c.kill()
		c.w.after(x.D, c.reborn)
		return c.kernel.dead
	}
	c.w.after(0, func() { c.pause(true) })
	c.w.after(x.D, func() { c.pause(false) })
	return false
}

func (c *client) do(ef client_core.Effect) {
	w := c.w
	switch ef := ef.(type) {
	case client_core.Connect:
		to := w.nodes[c.tries%nodeCount]
		if ef.Hint == "" {
			c.tries++
		}
		for _, n := range w.nodes {
			if n.name == ef.Hint {
				to = n
			}
		}
		c.hangUp()
		c.want = ef.Stream
		c.later(max(int64(ef.After)-w.now, 0), func() { w.net.dial(c, ef.Stream, to) })
	case client_core.Send:
		if k := c.conn; k != nil && k.stream == ef.Stream {
			for _, f := range w.rule.toServer(c, ef.Frame) {
				body := meta.EncodeFrameIn(nil, k.version, f) // before the core changes it
				_, log := f.(*meta.Log)
				_, ack := f.(*meta.Ack)
				c.sent(f)
				c.kernel.ad.send(outFrame{k, func() { w.net.fromClient(k, body) }, log || ack})
			}
		}
	case client_core.Disconnect:
		if c.conn != nil && c.conn.stream == ef.Stream {
			c.hangUp()
		}
	case client_core.PutBlock:
		if ef.Owner.Session != uint64(c.core.Stats().Session) {
			w.fail("%s puts a block for session %d, not its own", c.name, ef.Owner.Session)
		}
		w.blocks.put(c, ef)
	case client_core.AppendWriteLog:
		c.appendToLog(ef)
	case client_core.Answer:
		c.kernel.ad.route(ef)
		if ef.ReportRead {
			finished := client_core.ReadFinished{Ino: ef.Result.(*client_core.FilePlan).Attr.Ino}
			w.after(2*ms, func() { c.post(finished) })
		}
	case client_core.Timer:
		c.timer++
		gen := c.timer
		w.after(max(int64(ef.At)-w.now, 0)+span(c.rng, 0, 1*ms), func() {
			if gen == c.timer {
				c.post(client_core.Tick{})
			}
		})
	case client_core.Invalidate:
		c.kernel.ad.invalidate(ef)
	case client_core.Resize: // this kernel has no call that goes by its size without asking
		c.later(span(c.rng, 0, 5*ms), func() { c.post(client_core.Resized{Token: ef.Token, Ino: ef.Attr.Ino}) })
	case client_core.Notice:
		c.state = ef.State
		w.note("%s: %s %s", c.name, ef.State, ef.Text)
	}
}

// staleWindow is a period in which a client still uses a session that was ended early,
// because it cannot be told at once.
type staleWindow struct{ from, to int64 }

// ended tells that the log has ended the client's session.
func (c *client) ended(id meta.SessionID) {
	if c.session != id {
		return
	}
	c.w.data.ended(c)
	if c.w.now < c.valid {
		c.w.note("%s: its session is ended before its time", c.name)
		c.staleWindows = append(c.staleWindows, staleWindow{c.w.now, c.valid + lossGrace})
	}
}

// mayBeStale reports whether a moment is in one of the client's stale windows.
func (c *client) mayBeStale(at int64) bool {
	return slices.ContainsFunc(c.staleWindows, func(w staleWindow) bool { return at >= w.from && at <= w.to })
}

// learned ends the stale windows. Without INC_EPOCH, the kernel keeps the entries of a
// directory that a request has locked until their timeouts expire, which is no later
// than the session would have.
func (c *client) learned() {
	if !c.incEpoch || c.inside {
		return
	}
	for i := range c.staleWindows {
		c.staleWindows[i].to = min(c.staleWindows[i].to, c.w.now+lossGrace)
	}
}

// hangUp abandons the stream there is.
func (c *client) hangUp() {
	if c.conn != nil && c.conn.clientOpen {
		c.w.net.closeFromClient(c.conn)
	}
	c.conn = nil
}

// sent tells the oracle of an operation that leaves the core.
func (c *client) sent(f meta.Frame) {
	switch f := f.(type) {
	case *meta.OpFrame:
		c.w.oracle.sent(c, f)
	case *meta.Close: // also sent by a client whose log was refused
		c.goodbye = c.kernel.closing
	case *meta.Open:
		c.helloAt = c.w.now
	case *meta.Renew:
		c.sentAt[f.Seq] = c.w.now
	case *meta.Resume:
		c.helloAt = c.w.now
		c.w.oracle.stats.Resumes++
	}
}

// received tells the oracle of a frame that reaches the core.
func (c *client) received(f meta.Frame) {
	c.w.oracle.stats.blanketStats.count(f)
	switch f := f.(type) {
	case *meta.Welcome:
		c.session, c.epoch = f.Session, f.Epoch
		c.w.history.clients[f.Session] = c
		c.w.history.incarnations[f.Session] = incarnation{c.kernel, c.lost}
		c.valid = c.helloAt + int64(serverTTL)
		if c.writeLog() && (c.log == nil || c.log.session != f.Session) {
			c.log = &mountLog{c, f.Session, writelog.Writer{Limits: writelog.DefaultLimits}}
			c.later(0, c.log.maintain)
		}
	case *meta.Renewed:
		c.valid = max(c.valid, c.sentAt[f.Seq]+int64(serverTTL))
	case *meta.Evicted:
		if c.session != 0 && !c.goodbye && c.w.calm {
			c.w.fail("%s is evicted without any fault: %v", c.name, f.Err)
		}
		if c.session != 0 && !c.goodbye {
			c.lost++
			c.losses = append(c.losses, c.w.now)
			c.w.oracle.stats.Evictions++
			c.w.data.sessionLost(c)
			c.learned()
		}
		if c.session != 0 && c.w.oracle.live(c.session) {
			c.w.fail("%s is evicted, but session %d lives in the log", c.name, c.session)
		}
		c.session = 0
	case *meta.Recall:
		c.w.oracle.stats.Recalls++
	case *meta.Reply:
		c.w.oracle.replied(c, f)
	}
}

func (c *client) blockFailed(token uint64, err error) {
	c.kernel.failed = true
	c.w.data.blockFailed(c)
	c.post(client_core.BlockFailed{Token: token, Err: err})
}

func (c *client) pause(on bool) {
	if c.paused == on {
		return
	}
	c.w.note("pause %s %v", c.name, on)
	c.paused, c.woken = on, c.w.now
	frozen := c.frozen // both at once: the order is anybody's guess
	c.frozen = nil
	for !c.paused && len(c.inbox)+len(frozen) > 0 {
		if len(frozen) > 0 && (len(c.inbox) == 0 || c.rng.IntN(2) == 0) {
			fn := frozen[0]
			frozen = frozen[1:]
			fn()
			continue
		}
		ev := c.inbox[0]
		c.inbox = c.inbox[1:]
		c.post(ev)
	}
	c.frozen = append(frozen, c.frozen...)
}
