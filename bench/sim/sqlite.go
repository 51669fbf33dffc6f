package sim

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// A model of SQLite in WAL mode. Each row is a page, and holds the number of the commit that wrote it.
//
//	main file   the rows, as of the last checkpoint
//	log         a unit with the salt, and then a frame for each commit
//	index       a unit with the header, and then units that each list the row of every frame

const (
	mainName, logName, indexName = "db", "db-wal", "db-shm"

	// These are SQLite's offsets and values, which the core knows too.
	writeByte, readByte, usageByte = 120, 123, 128
	sharedByte                     = 1<<30 + 2
	indexVersion                   = 3007000
	framesAt, saltAt               = 16, 32

	maxFrames = 10 // a commit that finds as many makes a checkpoint instead
)

var native = binary.NativeEndian

// header is that of the index.
type header struct {
	valid  bool
	frames uint32
	salt   uint64
}

// frame is a page of the log or the main file. previous stands for the checksum, which covers the earlier frames.
type frame struct{ Salt, Commit, Previous, Row uint64 }

// guard is the adapter's flock on an index.
type guard struct {
	mutex rwlock
	users int
}

// connection is a process that uses the database.
type connection struct {
	process
	db               *database
	main, log, index *handle
	guarded          bool
	mapped           bool           // it has seen the index at its full size
	locks            int            // transaction locks that it holds
	session          meta.SessionID // in which it asked for the last of them
}

func (c *connection) byteLock(at uint64, kind meta.LockKind) meta.FileLock {
	return meta.FileLock{Owner: c.owner, Start: at, End: at, Kind: kind}
}

func (c *connection) connect() {
	c.main = c.open(mainName)
	if c.err != nil {
		return
	}
	c.setLock(c.main, c.byteLock(sharedByte, meta.LockShared), false)
	c.log, c.index = c.open(logName), c.open(indexName)
	if c.err != nil {
		return
	}
	c.setGuard(true)
	usage := c.byteLock(usageByte, meta.LockExcl)
	usage.Ino = c.index.ref.ino
	switch other, ok := c.request(c.index, &meta.GetLock{Lock: usage}).(*meta.LockResult); {
	case !ok:
	case other.Lock.Kind == meta.Unlocked:
		c.setLock(c.index, usage, false)
		c.empty(c.index)
	case other.Lock.Kind == meta.LockExcl:
		c.err = errs.E("connect", errs.WouldBlock, "another connection empties the index", nil)
	}
	c.setLock(c.index, c.byteLock(usageByte, meta.LockShared), false)
}

// setGuard does what the adapter does before a lock of the usage byte, and at the RELEASE.
func (c *connection) setGuard(on bool) {
	if c.guarded == on {
		return
	}
	k, g := c.k, &c.index.ref.guard
	c.sleepUntil(func(wake func()) { g.mutex.lock(true, wake) })
	flock := meta.FileLock{Flock: true, Owner: client_core.MountLockOwner, End: meta.LockEOF}
	if on && g.users == 0 {
		flock.Kind = meta.LockExcl
		if k.c.core.CanTakeTurns() {
			flock.Kind = meta.LockShared
		}
		k.c.post(client_core.Database{
			Dir: k.root, Main: c.main.ref.ino, Log: c.log.ref.ino, Index: c.index.ref.ino,
			LogName: meta.NameCookie(logName), IndexName: meta.NameCookie(indexName),
		})
		c.setLock(c.index, flock, false)
	}
	if c.guarded = on && c.err == nil; c.guarded {
		g.users++
	} else if !on {
		if g.users--; g.users == 0 {
			c.setLock(c.index, flock, false)
		}
	}
	g.mutex.unlock(true)
}

// disconnect closes the files. With tidy, the last connection makes a checkpoint and removes the log and the index.
func (c *connection) disconnect(tidy bool) {
	isLast := tidy && c.log != nil && c.try(func() {
		c.setLock(c.main, c.byteLock(sharedByte, meta.LockExcl), false)
		h := c.header()
		if !h.valid {
			h = c.recover()
		}
		c.backfill(h)
		c.unlink(indexName)
	}) == nil
	c.close(c.index, func() { c.setGuard(false) })
	c.close(c.log, nil)
	if isLast {
		_ = c.try(func() { c.unlink(logName) }) // the next connection finds the same rows in both files
	}
	c.close(c.main, nil)
	c.main, c.log, c.index, c.mapped = nil, nil, nil, false
}

// holding runs body with a transaction lock, if it gets that.
func (c *connection) holding(l meta.FileLock, wait bool, body func()) {
	session := c.k.c.session
	c.setLock(c.index, l, wait)
	if c.err != nil {
		return
	}
	c.locks, c.session = c.locks+1, session
	c.db.checkAlone(c)
	body()
	c.locks--
	l.Kind = meta.Unlocked
	c.setLock(c.index, l, false)
}

func (c *connection) header() header {
	if c.mapped = c.mapped || c.size(c.index) == c.db.indexUnits; !c.mapped {
		return header{}
	}
	p := c.load(c.index, 0)
	return header{native.Uint32(p) == indexVersion, native.Uint32(p[framesAt:]), native.Uint64(p[saltAt:])}
}

func (c *connection) setHeader(h header) {
	c.store(c.index, 0, 1, func(p page) {
		native.PutUint32(p, indexVersion)
		native.PutUint32(p[framesAt:], h.frames)
		native.PutUint64(p[saltAt:], h.salt)
	})
}

// listFrames enters the rows of consecutive frames in the index.
func (c *connection) listFrames(first uint32, rows ...byte) {
	c.store(c.index, 1, c.db.indexUnits, func(p page) { copy(p[first:], rows) })
}

// readFrame returns the zero frame for a torn one.
func (c *connection) readFrame(h *handle, at uint32) (f frame) {
	if first := c.read(h, at); c.db.pageUnits == 1 || bytes.Equal(first, c.read(h, at+c.db.pageUnits-1)) {
		_, _ = binary.Decode(first, native, &f) // a unit is longer
	}
	return f
}

func (c *connection) writeFrame(h *handle, at uint32, f frame) {
	p := make(page, unit)
	_, _ = binary.Encode(p, native, f) // a unit is longer
	c.write(h, at, bytes.Repeat(p, int(c.db.pageUnits)))
}

func (c *connection) frameAt(n uint32) uint32 { return 1 + n*c.db.pageUnits }

// recover builds the index from the log.
func (c *connection) recover() header {
	if !c.mapped { // this leaves a hole, so a later store can exceed the quota
		c.write(c.index, c.db.indexUnits-1, make(page, unit))
	}
	h := header{valid: true, salt: native.Uint64(c.read(c.log, 0))}
	var rows []byte
	for previous := uint64(0); ; h.frames++ {
		f := c.readFrame(c.log, c.frameAt(h.frames))
		if f.Commit == 0 || f.Salt != h.salt || h.frames > 0 && f.Previous != previous {
			break
		}
		rows, previous = append(rows, byte(f.Row)), f.Commit
	}
	c.listFrames(0, rows...)
	c.setHeader(h)
	c.k.c.w.oracle.stats.recoveries++
	return h
}

// logged returns the rows that the log has, and 0 for the others.
func (c *connection) logged(h header) (found rowSet) {
	rows := c.load(c.index, c.db.indexUnits-1)[:h.frames]
	for row := range found {
		if n := bytes.LastIndexByte(rows, byte(row)); n >= 0 {
			found[row] = cmp.Or(c.readFrame(c.log, c.frameAt(uint32(n))).Commit, noFrame)
			if c.size(c.log) < c.frameAt(uint32(n)+1) && c.err == nil {
				c.err = errBeyondEnd // SQLite accepts a short read only of the main file
			}
		}
	}
	return found
}

// backfill makes the log's rows durable in the main file.
func (c *connection) backfill(h header) {
	c.sync(c.log)
	for row, commit := range c.logged(h) {
		if commit != 0 {
			c.writeFrame(c.main, uint32(row)*c.db.pageUnits, frame{Commit: commit})
		}
	}
	c.sync(c.main)
}

func (c *connection) checkpoint(truncate bool) {
	c.holding(c.byteLock(readByte, meta.LockExcl), false, func() {
		c.backfill(c.header())
		c.setHeader(header{salt: uint64(c.k.c.w.observe())})
		if truncate {
			c.empty(c.log)
		}
	})
}

// transact runs a query, a commit or a checkpoint. Like SQLite, it reads the header before it locks, and again afterwards.
func (c *connection) transact(t transaction) {
	write := c.byteLock(writeByte, meta.LockExcl)
	before := c.header()
	if !before.valid {
		c.holding(write, false, func() {
			if before = c.header(); !before.valid {
				before = c.recover()
			}
		})
	}
	work := func() {
		switch h := c.header(); {
		case c.err != nil:
		case h != before:
			c.err = errs.E("transaction", errs.WouldBlock, "the header has changed", nil)
		case t.kind == checkpointStep, t.kind == commitStep && h.frames >= maxFrames:
			c.checkpoint(t.synced)
		default:
			c.readAndCommit(t, h)
		}
	}
	if t.kind == queryStep {
		c.holding(c.byteLock(readByte, meta.LockShared), false, work)
	} else {
		c.holding(write, false, work)
	}
}

func (c *connection) readAndCommit(t transaction, h header) {
	rows := c.logged(h)
	c.sleep(t.duration)
	for row := range rows {
		if rows[row] == 0 {
			rows[row] = c.readFrame(c.main, uint32(row)*c.db.pageUnits).Commit
		}
	}
	seen := c.db.checkRead(c, t, rows)
	if seen == nil || t.kind == queryStep {
		return
	}
	if h.frames == 0 {
		c.write(c.log, 0, append(native.AppendUint64(nil, h.salt), make([]byte, unit-8)...))
		c.sync(c.log)
	}
	next := c.db.newCommit(seen, t.row)
	c.writeFrame(c.log, c.frameAt(h.frames), frame{h.salt, next.id, seen.id, uint64(t.row)})
	if t.synced {
		c.sync(c.log)
	}
	c.listFrames(h.frames, byte(t.row))
	h.frames++
	c.setHeader(h)
	c.db.committed(c, t, next)
}
