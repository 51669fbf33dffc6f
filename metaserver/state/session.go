package state

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Session is a mount's session. What it may do was decided when it opened.
type Session struct {
	ID         meta.SessionID
	Epoch      uint64
	Nonce      [16]byte
	Drive      meta.DriveID
	Root       meta.Ino
	Path       string
	Mode       meta.MountMode
	Leases     bool // its client takes leases; others are answered without
	Client     meta.ClientInfo
	Opened     int64 // Unix nanoseconds
	LastLogSeq uint64
	Poisoned   bool // its log was refused; nothing of it is executed any more
	Token      meta.TokenFacts

	ownGroups GroupRun // found to be its own since it was loaded, or zero; see checkOwnGroup
	author    string   // of its changes in a history, once that has been needed
}

// Wire codes the fields in order.
func (x *Session) Wire(c *wire.Coder) {
	wire.Uint(c, &x.ID)
	c.U64(&x.Epoch)
	c.Fixed(x.Nonce[:])
	wire.Uint(c, &x.Drive)
	wire.Uint(c, &x.Root)
	c.String(&x.Path)
	x.Mode.Wire(c)
	c.Bool(&x.Leases)
	x.Client.Wire(c)
	c.I64(&x.Opened)
	c.U64(&x.LastLogSeq)
	c.Bool(&x.Poisoned)
	if c.Version() >= 3 {
		x.Token.Wire(c)
	}
}

// Sessions lists the open sessions of this group by id.
func Sessions(v kv.View) ([]Session, error) {
	var list []Session
	err := scanRecords(v, prefix(spaceSession), func(s *Session) bool {
		list = append(list, *s)
		return true
	})
	return list, err
}

func (x *Session) mountName() string {
	return meta.MountName(x.Token.Labels[meta.LabelWorkload], x.Client)
}

// DescribeMount names the mount of an open session, for messages. errs.Expired: the session has ended.
func DescribeMount(v kv.View, id meta.SessionID) (string, error) {
	s, err := FindSession(v, id)
	if err != nil {
		return "", err
	}
	d, err := LoadDrive(v, s.Drive)
	return fmt.Sprintf("the mount of drive %q at %.80q (session %d)", d.Name, s.mountName(), id), err
}

// Closed lists up to limit closed sessions above after, by id, whose
// unpublished blocks may still be on chunk servers.
func Closed(v kv.View, after meta.SessionID, limit int) ([]Session, error) {
	var list []Session
	err := scanRange(v, keyClosed(after+1), kv.PrefixEnd(prefix(spaceClosed)), func(s *Session) bool {
		list = append(list, *s)
		return len(list) < limit
	})
	return list, err
}

// IsSwept reports whether a closed session's unpublished blocks are gone from
// a server.
func IsSwept(v kv.View, s meta.SessionID, server chunk.ServerID) (bool, error) {
	_, ok, err := v.Get(keySwept(s, server))
	return ok, err
}

func sessionsOf(v kv.View, d meta.DriveID) ([]meta.SessionID, error) {
	all, err := Sessions(v)
	if err != nil {
		return nil, err
	}
	var ids []meta.SessionID
	for _, s := range all {
		if s.Drive == d {
			ids = append(ids, s.ID)
		}
	}
	return ids, nil
}

// OpenSession opens a session, or returns the one that the nonce opened
// before. Result: *meta.SessionResult.
//
// If the subtree is to be made and First is set, that is the name that will be made
// first, of which nobody else knows anything. errs.Again: it would be another one.
type OpenSession struct {
	Open  meta.Open
	First NameKey
}

// Wire codes the fields in order.
func (x *OpenSession) Wire(c *wire.Coder) {
	x.Open.Wire(c)
	if c.Version() >= 4 {
		wire.Uint(c, &x.First.Dir)
		c.String(&x.First.Name)
	}
}

func (x *OpenSession) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	capa := &x.Open.Capability
	d, err := LoadDrive(tx, capa.Drive)
	if err != nil {
		return nil, err
	}
	if d.Dropped {
		return nil, errs.E("session.open", errs.NotExist, fmt.Sprintf("drive %q was deleted", d.Name), nil)
	}
	if d.ID.IsSnapshot() && capa.Mode != meta.ReadOnly {
		return nil, errReadOnlySnapshot(&d)
	}
	if err := checkMirrorSession(tx, &d, capa.Mode); err != nil {
		return nil, err
	}
	if capa.Facts.Expires != 0 && capa.Facts.Expires*1e9 < st.Now {
		return nil, errs.E("session.open", errs.Refused, "the capability has expired", nil)
	}
	if err := checkRevoked(tx, d.ID, &capa.Facts); err != nil {
		return nil, err
	}
	var n counter
	known, err := load(tx, keyNonce(x.Open.Nonce), &n)
	if err != nil {
		return nil, err
	}
	if known {
		return m.sessionResult(tx, d, meta.SessionID(n.n))
	}
	if err := checkNoWriteLog(tx, d.ID); err != nil {
		return nil, err
	}
	root, err := sessionRoot(tx, st, m.space(&d), x)
	if errs.Is(err, errs.Again) {
		return nil, err
	}
	if err != nil {
		return nil, errs.E("session.open", errs.Other, fmt.Sprintf("subtree %q of drive %q", capa.Path, d.Name), err)
	}
	id, err := m.newSessionID(tx, st.Index)
	if err != nil {
		return nil, err
	}
	s := Session{
		ID: id, Epoch: 1, Nonce: x.Open.Nonce,
		Drive: d.ID, Root: root.Ino, Path: capa.Path, Mode: capa.Mode, Leases: x.Open.Leases,
		Client: x.Open.Client, Opened: st.Now, Token: capa.Facts,
	}
	if err := m.revokeEarlierSerials(tx, st, &s); err != nil {
		return nil, err
	}
	store(tx, keySession(s.ID), &s)
	store(tx, keyNonce(s.Nonce), &counter{uint64(s.ID)})
	d.bind(tx, &s, 1)
	return &meta.SessionResult{Session: s.ID, Epoch: s.Epoch, Root: root}, nil
}

// sessionRoot finds the root of a new session, or makes it.
func sessionRoot(tx kv.Tx, st tree.Stamp, in tree.Space, op *OpenSession) (meta.Attr, error) {
	path := op.Open.Capability.Path
	if !op.Open.CreatePath || op.Open.Capability.Mode == meta.ReadOnly {
		return in.ResolvePath(tx, path)
	}
	if op.First != (NameKey{}) {
		dir, name, err := in.Missing(tx, path)
		if err != nil {
			return meta.Attr{}, err
		}
		if name != "" && op.First != (NameKey{dir, name}) {
			return meta.Attr{}, errs.E("session.open", errs.Again, fmt.Sprintf("%q in directory %d is missing now", name, dir), nil)
		}
	}
	return in.MakePath(tx, st, path)
}

func (m *Machine) sessionResult(v kv.View, d DriveState, id meta.SessionID) (meta.Result, error) {
	var s Session
	ok, err := load(v, keySession(id), &s)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, expired(id)
	}
	res, err := d.Space().Read(v, &meta.GetAttr{Ino: s.Root})
	if err != nil {
		return nil, err
	}
	return &meta.SessionResult{Session: s.ID, Epoch: s.Epoch, Root: res.(*meta.AttrResult).Attr, LastLogSeq: s.LastLogSeq}, nil
}

// ResumeInfo reads what Resume needs to know of a session. errs.Stale: the caller owns the
// session, but another directory has replaced its root.
func ResumeInfo(v kv.View, id meta.SessionID, epoch uint64, nonce [16]byte) (Session, *meta.SessionResult, error) {
	var s Session
	ok, err := load(v, keySession(id), &s)
	if err != nil {
		return s, nil, err
	}
	if !ok || !s.admits(epoch, nonce) {
		return s, nil, expired(id)
	}
	d, err := LoadDrive(v, s.Drive)
	if err != nil {
		return s, nil, err
	}
	res, err := new(Machine).sessionResult(v, d, id)
	if errs.Is(err, errs.Stale) {
		// Its root was removed. If the path is a directory again, the leader ends the session so
		// that the mount finds that. Otherwise it goes on: a new one would create the path.
		if now, pathErr := d.Space().ResolvePath(v, s.Path); pathErr != nil || !now.IsDir() {
			root := meta.Attr{Ino: s.Root, Mode: meta.ModeDir}
			return s, &meta.SessionResult{Session: s.ID, Epoch: s.Epoch, Root: root, LastLogSeq: s.LastLogSeq}, nil
		}
	}
	if err != nil {
		return s, nil, err
	}
	return s, res.(*meta.SessionResult), nil
}

// Recorded is a recorded reply of a session.
type Recorded struct {
	ID  meta.OpID
	Ino meta.Ino // that it gives by name, 0 = none
}

// Replies lists the recorded replies of a session by id: those that its client
// has not acknowledged, at most about meta.OpWindow. One that gives an inode
// pins it, since the client may still ask for the reply (rule S6).
func Replies(v kv.View, id meta.SessionID) ([]Recorded, error) {
	var list []Recorded
	var bad error
	pre := keyReplies(id)
	err := v.Scan(pre, kv.PrefixEnd(pre), func(k, b []byte) bool {
		var o meta.Outcome
		if bad = decode(append([]byte(nil), b...), &o); bad != nil {
			bad = errs.E("state.scan", errs.Other, "recorded reply", bad)
			return false
		}
		r := Recorded{ID: meta.OpID(binary.BigEndian.Uint64(k[len(pre):]))}
		if e, ok := o.Result.(*meta.EntryResult); ok {
			r.Ino = e.Attr.Ino
		}
		list = append(list, r)
		return true
	})
	return list, cmp.Or(err, bad)
}

// HasReply reports whether the reply to an operation is recorded.
func HasReply(v kv.View, id meta.SessionID, op meta.OpID) (bool, error) {
	_, ok, err := v.Get(keyReply(id, op))
	return ok, err
}

// AckReplies forgets recorded replies that the session's client has, for acknowledgements that no
// operation carries into the log.
type AckReplies struct {
	Session meta.SessionID
	Ops     []meta.OpID
}

// Wire codes the fields in order.
func (x *AckReplies) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Session)
	wire.List(c, &x.Ops, wire.Uint[meta.OpID])
}

func (x *AckReplies) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	for _, id := range x.Ops {
		tx.Delete(keyReply(x.Session, id))
	}
	return nil, nil
}

func expired(id meta.SessionID) error {
	return errs.E("session", errs.Expired, fmt.Sprintf("session %d has ended", id), nil)
}

// CloseSession ends a session: its recorded replies and orphan pins go, and its unpublished blocks
// are swept. Unknown sessions are no error. errs.Again: its write log has to be replayed and closed first.
type CloseSession struct {
	Session meta.SessionID
}

// Wire codes the fields in order.
func (x *CloseSession) Wire(c *wire.Coder) { wire.Uint(c, &x.Session) }

func (x *CloseSession) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	var s Session
	if _, err := load(tx, keySession(x.Session), &s); err != nil {
		return nil, err
	}
	if moving, err := hasAny(tx, parked(keySession(x.Session))); err != nil || moving && s.ID == 0 {
		return nil, cmp.Or[error](err, errMoving)
	}
	if log, err := WriteLogOf(tx, s.Drive, s.ID); err != nil {
		return nil, err
	} else if log.IsOpenForMount() {
		return nil, errs.E("session.close", errs.Again, "the session's write log is open", nil)
	}
	return nil, m.closeSession(tx, st, x.Session)
}

// closeSession ends a session. The nonce's record stays until the sweep is
// done, so that a late Open with the same nonce finds the session ended
// rather than opening another.
func (m *Machine) closeSession(tx kv.Tx, st tree.Stamp, id meta.SessionID) error {
	var s Session
	ok, err := load(tx, keySession(id), &s)
	if err != nil || !ok {
		return err
	}
	d, err := LoadDrive(tx, s.Drive)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	if err == nil {
		if err := cmp.Or(d.Space().UnpinOrphans(tx, st, s.ID, nil), d.Space().ReleaseCredit(tx, s.ID)); err != nil {
			return err
		}
		d.bind(tx, &s, -1)
	}
	for _, pre := range [...][]byte{keyReplies(id), keyGroups(id)} {
		if err := wipe(tx, pre); err != nil {
			return err
		}
	}
	if m.version >= meta.GateCheckedLogs {
		tx.Delete(keyOverdraft(id))
	}
	if log, err := WriteLogOf(tx, s.Drive, id); err != nil {
		return err
	} else if log.IsOpenForMount() { // in a restored group
		tx.Delete(keyWriteLog(s.Drive, id))
	}
	tx.Delete(keySession(id))
	store(tx, keyClosed(id), &s)
	return nil
}

// wipe deletes all keys below a prefix.
func wipe(tx kv.Tx, pre []byte) error {
	var keys [][]byte
	err := tx.Scan(pre, kv.PrefixEnd(pre), func(k, _ []byte) bool {
		keys = append(keys, append([]byte(nil), k...))
		return true
	})
	for _, k := range keys {
		tx.Delete(k)
	}
	return err
}

// Swept notes that a chunk server holds no unpublished block of a closed session any more. With
// server 0 it forgets the session.
type Swept struct {
	Session meta.SessionID
	Server  chunk.ServerID
}

// Wire codes the fields in order.
func (x *Swept) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Session)
	wire.Uint(c, &x.Server)
}

func (x *Swept) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var s Session
	ok, err := load(tx, keyClosed(x.Session), &s)
	if err != nil || !ok {
		return nil, err
	}
	if x.Server != 0 {
		tx.Set(keySwept(x.Session, x.Server), []byte{})
		return nil, nil
	}
	if err := wipe(tx, key64(spaceSwept, uint64(x.Session))); err != nil {
		return nil, err
	}
	tx.Delete(keyClosed(x.Session))
	tx.Delete(keyNonce(s.Nonce))
	return nil, wipe(tx, keyWriteLog(s.Drive, s.ID))
}

// applyOp executes a synchronous operation exactly once.
func (m *Machine) applyOp(tx kv.Tx, st tree.Stamp, it *Item) meta.Outcome {
	var s Session
	ok, err := load(tx, keySession(it.Session), &s)
	if err != nil {
		return meta.Failed(err)
	}
	if !ok || s.Epoch != it.Epoch || s.Poisoned {
		return meta.Failed(expired(it.Session))
	}
	for _, id := range it.Acked {
		tx.Delete(keyReply(s.ID, id))
	}
	var rec meta.Outcome
	known, err := load(tx, keyReply(s.ID, it.ID), &rec)
	if err != nil {
		return meta.Failed(err)
	}
	if known {
		return rec
	}
	if it.After > s.LastLogSeq {
		return meta.Failed(errs.E("session.op", errs.Again, fmt.Sprintf("waits for log record %d", it.After), nil))
	}
	res, err := m.execute(tx, &s, new(sessionDrive), it.Op, func(d *DriveState, in tree.Space) (meta.Result, error) {
		if it.Outside { // and what it names has come inside since the leader looked
			return nil, outside(referencedInodes(meta.Describe(it.Op))[0])
		}
		return in.ApplyWithin(tx, st, it.Op, d.available(it.Reserved))
	})
	if errs.Is(err, errs.Quota) && it.Reserved != (Reserved{}) && tree.FullDirectory(err) == 0 {
		err = errs.E("session.op", errs.Again, "the drive is full but for what sessions were promised", err)
	}
	if errs.Is(err, errs.Again) {
		return meta.Failed(err) // not executed, so not recorded
	}
	rec = outcome(res, err)
	store(tx, keyReply(s.ID, it.ID), &rec)
	return rec
}

// execute runs a mutation for a session: apply does what concerns the drive, in
// the space as the session may change it.
func (m *Machine) execute(tx kv.Tx, s *Session, d *sessionDrive, op meta.Op, apply func(*DriveState, tree.Space) (meta.Result, error)) (meta.Result, error) {
	if late, ok := op.(*meta.LateAck); ok {
		if s.Mode != meta.ReadWrite || m.version == meta.GateUntrustedSessions && s.Token.Untrusted() {
			return &meta.EmptyResult{}, nil // a lie would cost what exists a copy: repair looks for itself
		}
		return &meta.EmptyResult{}, tree.LateAck(tx, late.Copies)
	}
	if s.Mode == meta.ReadOnly {
		return nil, errs.E("session.op", errs.ReadOnly, "mounted read-only", nil)
	}
	if mk, ok := op.(*meta.Make); ok && mk.Ino != 0 {
		if err := checkOwnGroup(tx, s, mk.Ino); err != nil {
			return nil, err
		}
	}
	err := d.load(tx, s.Drive)
	if err != nil {
		return nil, err
	}
	if subtree := s.Subtree(); subtree != 0 {
		if err := d.checkWithin(tx, subtree, op); err != nil {
			return nil, err
		}
	}
	if rm, ok := op.(*meta.Rmdir); ok && m.version >= meta.GateS3Endpoint && s.Client.Dir == meta.GatewayDir {
		if err := d.checkUnused(tx, rm); err != nil {
			return nil, err
		}
	}
	in := m.space(&d.DriveState)
	in.AppendOnly, in.Batch = s.Mode == meta.AppendOnly, &d.batch
	if in.Writer, err = confinedWriter(tx, s, op); err != nil {
		return nil, err
	}
	if in.Source, err = m.lendSource(tx, &d.DriveState, op); err != nil {
		return nil, err
	}
	replaced := m.replacedBy(tx, &d.DriveState, op)
	res, err := m.recorded(tx, s, op, &d.batch, func(head *layers.View) (_ meta.Result, err error) {
		in.Head = head
		if head == nil {
			if in.Head, err = d.openHead(tx); err != nil {
				return nil, err
			}
		}
		return apply(&d.DriveState, in)
	})
	if err == nil {
		m.noteChange(s, op, res, replaced)
	}
	if err == nil && d.Feed {
		err = m.tell(tx, &d.DriveState, s, op, res)
	}
	return res, err
}

// executeLogged runs a record of a session's log. Its client has answered for
// it already: it is not held against the quota (its credit was), and must not
// be put off.
func (m *Machine) executeLogged(tx kv.Tx, index uint64, s *Session, drive *sessionDrive, rec *meta.LogRecord, check *logChecker) error {
	st := tree.Stamp{Index: index, Now: rec.Now, Version: m.version, Orphans: m.OrphanNotes()}
	_, err := m.execute(tx, s, drive, rec.Op, func(d *DriveState, in tree.Space) (meta.Result, error) {
		in.Forgotten = rec.Forgotten
		return check.execute(tx, st, d, in, rec.Op)
	})
	return err
}

// applyAcknowledged executes an operation at once, however much work that is.
func applyAcknowledged(tx kv.Tx, st tree.Stamp, in tree.Space, op meta.Op) (meta.Result, error) {
	res, err := in.Apply(tx, st, op)
	if errs.Is(err, errs.Again) || errs.Is(err, errs.TooBig) {
		return in.Unbounded().Apply(tx, st, op)
	}
	return res, err
}

// onDead reports whether an operation failed because the inode that it changes
// is gone. A session that took references over from one that ended may change
// an inode that nobody keeps for it: nobody can miss the change, and it must
// not cost the session everything else.
func onDead(op meta.Op, err error) bool {
	desc := meta.Describe(op)
	return desc.Delegable && len(desc.Inodes) > 0 && len(desc.Names) == 0 && errs.Is(err, errs.Stale)
}

// applyLog executes delegated operations in order. One that fails poisons the
// session: it and all behind it count as never done, and the client learns
// how far the log got. Result: *meta.SessionResult with LastLogSeq.
func (m *Machine) applyLog(tx kv.Tx, st tree.Stamp, it *Item) (meta.Result, error) {
	var s Session
	ok, err := load(tx, keySession(it.Session), &s)
	if err != nil {
		return nil, err
	}
	if !ok || s.Epoch != it.Epoch || s.Poisoned {
		return nil, expired(it.Session)
	}
	if it.First == 0 || it.First > s.LastLogSeq+1 {
		return nil, errs.E("session.log", errs.Invalid, fmt.Sprintf("record %d after %d leaves a gap", it.First, s.LastLogSeq), nil)
	}
	check, err := newLogChecker(tx, it)
	if err != nil {
		return nil, err
	}
	var refused error
	var drive sessionDrive
	drive.batch.Defers = m.version >= meta.GateDeferredIndex && len(it.Records) > 1
	for i := range it.Records {
		rec := &it.Records[i]
		seq := it.First + uint64(i)
		check.advance(rec.Op)
		if seq <= s.LastLogSeq {
			continue
		}
		if err := m.executeLogged(tx, st.Index, &s, &drive, rec, check); err != nil && !onDead(rec.Op, err) {
			refused = errs.E("session.log", errs.Other, fmt.Sprintf("record %d", seq), err)
			break
		}
		s.LastLogSeq = seq
	}
	if err := drive.batch.Flush(); err != nil {
		return nil, err
	}
	check.save(tx, s.ID)
	s.Poisoned = s.Poisoned || refused != nil
	store(tx, keySession(s.ID), &s)
	if refused != nil {
		return nil, refused
	}
	return &meta.SessionResult{Session: s.ID, Epoch: s.Epoch, LastLogSeq: s.LastLogSeq}, nil
}
