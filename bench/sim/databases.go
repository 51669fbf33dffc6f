package sim

import (
	"math/rand/v2"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// The seeds from firstDatabaseSeed to firstBlanketSeed have the workload of databases.
const firstDatabaseSeed = 1_000_000_000_000

var databaseWork = []weighted{{commitStep, 12}, {queryStep, 5}, {checkpointStep, 1}, {disconnectStep, 2}}

// databasePlan has two connections on each mount use one database, through faults.
func databasePlan(p *Plan, rng *rand.Rand) {
	p.Clients, p.Leases, p.twins = 2+rng.IntN(2), true, rng.IntN(4) > 0
	p.Liar, p.Barriers, p.rollbacks, p.solo, p.subtrees, p.readOnly = false, false, false, false, false, false
	if rng.IntN(3) == 0 {
		p.Bytes = uint64(1+rng.IntN(32)) << 10
	}
	for range 20 + rng.IntN(60) {
		x := Step{At: span(rng, 60*ms, planTime), Kind: pickKind(rng, databaseWork), Client: rng.IntN(p.Clients), A: rng.Uint32(), B: rng.Uint32(), C: rng.Uint32()}
		if rng.IntN(2) == 0 {
			x.At += span(rng, 0, 20*ms) - x.At%(400*ms)
		}
		p.Steps = append(p.Steps, x)
	}
	for range rng.IntN(8) {
		x := newFault(rng, p.Clients)
		switch rng.IntN(6) {
		case 0, 1:
			x.Kind, x.D = DisksFull, span(rng, 50*ms, 900*ms)
		case 2:
			x.Kind, x.D = PauseClient, span(rng, 1600*ms, 2500*ms) // longer than the session TTL
		}
		p.Steps = append(p.Steps, x)
	}
	sortSteps(p.Steps)
}

// rowSet has the number of the commit that last wrote each row.
type rowSet [3]uint64

// noFrame is in a row whose frame the index lists and the log lacks.
const noFrame = ^uint64(0)

// commit is a state that a transaction has tried to store.
type commit struct {
	id     uint64
	parent *commit
	rows   rowSet
}

func (c *commit) includes(earlier *commit) bool {
	for c.id > earlier.id {
		c = c.parent
	}
	return c == earlier
}

// transaction is what a step asks of a connection.
type transaction struct {
	kind     Kind
	row      int
	synced   bool // a commit is synced, and a checkpoint truncates the log
	duration int64
	mustSee  *commit
}

// database runs the connections, and checks what they see.
type database struct {
	w           *world
	connections []*connection
	commits     []*commit // by id; the first is the empty database
	certain     *commit   // the last that must survive

	lockedMapping         bool   // the store is one mapped file with a lock, instead of SQLite
	pageUnits, indexUnits uint32 // the larger of each need a block
}

// newDatabase returns nil if the plan has no database.
func newDatabase(w *world) *database {
	if !slices.ContainsFunc(w.plan.Steps, func(x Step) bool { return x.Kind.isOfDatabase() }) {
		return nil
	}
	rng, empty := w.rand("database"), &commit{}
	return &database{
		w: w, commits: []*commit{empty}, certain: empty, lockedMapping: rng.IntN(5) == 0 && w.plan.version() >= meta.GateDatabaseLeases && !w.plan.oldClients,
		pageUnits: [...]uint32{1, 1, 1, 26}[rng.IntN(4)], indexUnits: [...]uint32{2, 28}[rng.IntN(2)],
	}
}

func (k Kind) isOfDatabase() bool { return k >= queryStep && k <= disconnectStep }

func (db *database) connection(k *kernel, n uint32) *connection {
	owner := 1 + uint64(n%2)
	for _, c := range db.connections {
		if c.k == k && c.owner == owner {
			return c
		}
	}
	c := &connection{process: process{k: k, owner: owner}, db: db}
	db.connections = append(db.connections, c)
	return c
}

// step gives work to a connection. After an error, some steps close the connection.
func (db *database) step(k *kernel, x Step) {
	c := db.connection(k, x.A)
	c.start(func() {
		if x.Kind == disconnectStep {
			c.disconnect(x.B%2 == 0)
			return
		}
		t := transaction{kind: x.Kind, row: int(x.B) % len(rowSet{}), synced: x.C%3 > 0}
		if x.C>>8%8 == 0 {
			t.duration = int64(x.C>>16%400) * ms
		}
		c.run(t)
		if c.err != nil && !errs.Is(c.err, errs.WouldBlock) && x.B>>8%2 == 0 {
			c.disconnect(x.B>>9%2 == 0)
		}
	})
}

// busyAttempts is how often a connection tries a transaction whose locks are refused.
const busyAttempts = 6

func (c *connection) run(t transaction) {
	for attempt := 1; ; attempt++ {
		t.mustSee = c.db.certain
		if c.db.lockedMapping {
			c.useMapping(t)
		} else if c.ensureConnected() {
			c.transact(t)
		}
		c.k.c.w.note("%s connection %d ends its %s: %v", c.k.c.name, c.owner, kindNames[t.kind], c.err)
		if !errs.Is(c.err, errs.WouldBlock) || attempt == busyAttempts {
			return
		}
		c.err = nil
		c.sleep(span(c.k.c.rng, 1*ms, 30*ms))
	}
}

func (c *connection) ensureConnected() bool {
	if c.index != nil {
		return true
	}
	c.connect()
	if c.err != nil {
		c.disconnect(false)
	}
	return c.err == nil
}

// useMapping is a transaction of a store that keeps its last commit in the first unit of a mapped file.
func (c *connection) useMapping(t transaction) {
	if !c.k.c.core.CanTakeTurns() { // the daemon has just started
		return
	}
	if c.index == nil {
		c.index = c.open(mainName)
		if c.err != nil {
			return
		}
	}
	l := c.byteLock(0, meta.LockExcl)
	if t.kind == queryStep {
		l.Kind = meta.LockShared
	}
	c.request(c.index, client_core.GuardMapping{Ino: c.index.ref.ino})
	c.holding(l, t.row > 0, func() {
		if c.size(c.index) < c.db.indexUnits {
			if t.kind == queryStep {
				c.db.checkRead(c, t, rowSet{})
				return
			}
			c.write(c.index, c.db.indexUnits-1, make(page, unit))
		}
		seen := c.db.checkRead(c, t, rowSet{native.Uint64(c.load(c.index, 0))})
		c.sleep(t.duration)
		if seen == nil || t.kind == queryStep {
			return
		}
		next := c.db.newCommit(seen, 0)
		c.store(c.index, 0, c.db.indexUnits, func(p page) { native.PutUint64(p, next.id) })
		if t.synced {
			c.sync(c.index)
		}
		c.db.committed(c, t, next)
	})
}

// mayFailDatabase reports whether a database can be damaged or fenced on this mount.
func (k *kernel) mayFailDatabase() bool { return k.c.w.db != nil && (k.failed || k.c.lost > 0) }

// isCurrent reports whether the connection's locks are of a session that lives in the log.
func (c *connection) isCurrent() bool { return !c.k.dead && c.k.c.w.oracle.live(c.session) }

// checkAlone follows each lock of a transaction.
func (db *database) checkAlone(c *connection) {
	for _, o := range db.connections {
		if o.k != c.k && o.locks > 0 && o.isCurrent() && c.isCurrent() {
			db.w.fail("two mounts have transactions at once: %s and %s", c.k.c.name, o.k.c.name)
		}
	}
}

// checkRead returns the commit whose rows a transaction has read, or nil if the transaction has failed.
func (db *database) checkRead(c *connection, t transaction, rows rowSet) *commit {
	if c.err != nil {
		return nil
	}
	name, id := c.k.c.name, slices.Max(rows[:])
	db.w.note("%s connection %d reads the rows %v", name, c.owner, rows)
	switch {
	case id >= uint64(len(db.commits)) || db.commits[id].rows != rows:
		db.w.fail("a transaction reads rows that no commit has left: %v on %s", rows, name)
		return nil
	case !db.commits[id].includes(t.mustSee) && !c.k.c.mayBeStale(db.w.now):
		db.w.fail("a transaction misses a reported commit: %s reads commit %d, which lacks commit %d", name, id, t.mustSee.id)
	}
	return db.commits[id]
}

func (db *database) newCommit(parent *commit, row int) *commit {
	next := &commit{uint64(len(db.commits)), parent, parent.rows}
	next.rows[row] = next.id
	db.commits = append(db.commits, next)
	return next
}

// committed takes the outcome of a commit. Without faults and quotas, one that is not synced must survive too.
func (db *database) committed(c *connection, t transaction, next *commit) {
	w := db.w
	if c.err != nil || !t.synced && (!w.calm || w.plan.Bytes != 0) {
		return
	}
	w.note("%s connection %d has stored commit %d", c.k.c.name, c.owner, next.id)
	w.oracle.stats.commits++
	if next.includes(db.certain) {
		db.certain = next
	} else if !db.certain.includes(next) {
		w.fail("a reported commit is overwritten: neither of the commits %d and %d includes the other", db.certain.id, next.id)
	}
}

// finish closes all connections after the faults. Then a new one on each mount must be able to commit, but for a quota.
func (db *database) finish() {
	w := db.w
	each := func(what string, work func(*connection)) {
		for _, client := range w.clients {
			for n := range uint32(2) {
				c := db.connection(client.kernel, n)
				c.start(func() { work(c) })
				w.finish(what, w.quiet)
			}
		}
	}
	w.rest(3 * s) // disks stay full, and sessions may still expire
	w.finish("every mount is connected", w.connected)
	each("every connection is closed", func(c *connection) {
		c.run(transaction{kind: queryStep})
		c.disconnect(false)
	})
	each("a new connection commits", func(c *connection) {
		c.run(transaction{kind: commitStep, synced: true})
		if c.err != nil && w.plan.Bytes == 0 {
			w.fail("a new connection cannot commit on %s: %v", c.k.c.name, c.err)
		}
		c.disconnect(c.owner == 2)
	})
}

// stop ends the processes that a failure or a death has left waiting. It accepts nil.
func (db *database) stop() {
	for i := 0; db != nil && i < len(db.connections); i++ {
		if stop := db.connections[i].stop; stop != nil {
			stop()
		}
	}
}
