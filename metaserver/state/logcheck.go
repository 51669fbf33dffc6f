package state

import (
	"encoding/binary"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
	"agentdrive/metaserver/tree"
)

// LogCheck accompanies the log records of an untrusted session (cluster version 4). It has what
// the leader assumed when it accepted them, and a record that does not fit is refused.
type LogCheck struct {
	// Named has the inode, or 0, of each name in RemovedNames of each record. The session has their write leases.
	Named []meta.Ino
	// A session's overdraft is how much its log may still add to a full drive or directory.
	// It grows by Credit, up to MaxOverdraft.
	Credit, MaxOverdraft meta.Room
	// NoSpace makes every drive count as full, because the metadata servers' disk is.
	NoSpace bool
}

// Wire codes the fields in order.
func (x *LogCheck) Wire(c *wire.Coder) {
	wire.List(c, &x.Named, wire.Uint[meta.Ino])
	x.Credit.Wire(c)
	x.MaxOverdraft.Wire(c)
	c.Bool(&x.NoSpace)
}

// RemovedNames returns the names that an operation takes from their inodes: for a rename the
// old name, and then the new one.
func RemovedNames(op meta.Op) []NameKey {
	switch op := op.(type) {
	case *meta.Link:
		if op.Replace {
			return []NameKey{{op.Parent, op.Name}}
		}
	case *meta.Unlink:
		return []NameKey{{op.Parent, op.Name}}
	case *meta.Rmdir:
		return []NameKey{{op.Parent, op.Name}}
	case *meta.Rename:
		return []NameKey{{op.OldParent, op.OldName}, {op.NewParent, op.NewName}}
	}
	return nil
}

// ResolveNames returns the inode of each name, or 0.
func ResolveNames(v kv.View, drive meta.DriveID, names []NameKey) ([]meta.Ino, error) {
	d, err := LoadDrive(v, drive)
	inos, in := make([]meta.Ino, len(names)), d.Space()
	if err == nil {
		in.Head, err = layers.Open(v, layers.Point{Layer: d.Layer, Pin: layers.Head})
	}
	for i := 0; i < len(names) && err == nil; i++ {
		inos[i], err = resolveName(v, in, names[i])
	}
	return inos, err
}

// resolveName returns 0 for a name that does not exist. It reads only the entry, and neither of the two inodes.
func resolveName(v kv.View, in tree.Space, n NameKey) (meta.Ino, error) {
	if rules.CheckName(n.Name) != nil {
		return 0, nil
	}
	if in.Head != nil {
		v = in.Head
	}
	ino, _, err := in.NameOf(v, n.Dir, n.Name)
	return ino, err
}

func keyOverdraft(s meta.SessionID) []byte {
	return binary.BigEndian.AppendUint64(append(prefix(spaceCounter), "overdraft"...), uint64(s))
}

// logChecker applies a LogCheck to the records of one item. It is nil for a trusted session.
type logChecker struct {
	*LogCheck
	stored, overdraft meta.Room
	unread            []meta.Ino // the rest of Named
	named             []meta.Ino // those of the current record
}

func newLogChecker(v kv.View, it *Item) (*logChecker, error) {
	if it.Check == nil {
		return nil, nil
	}
	c := &logChecker{LogCheck: it.Check, unread: it.Check.Named}
	_, err := load(v, keyOverdraft(it.Session), &c.stored)
	c.overdraft.Bytes = min(c.stored.Bytes+c.Credit.Bytes, c.MaxOverdraft.Bytes)
	c.overdraft.Files = min(c.stored.Files+c.Credit.Files, c.MaxOverdraft.Files)
	return c, err
}

// advance moves on to the next record, which may be one that is skipped.
func (c *logChecker) advance(op meta.Op) {
	if c != nil {
		n := min(len(RemovedNames(op)), len(c.unread))
		c.named, c.unread = c.unread[:n], c.unread[n:]
	}
}

// execute runs the current record, unless it needs leases or credit that the session may lack.
func (c *logChecker) execute(tx kv.Tx, st tree.Stamp, d *DriveState, in tree.Space, op meta.Op) (meta.Result, error) {
	if c == nil {
		return applyAcknowledged(tx, st, in, op)
	}
	rename, _ := op.(*meta.Rename)
	for i, name := range RemovedNames(op) {
		ino, err := resolveName(tx, in, name)
		if err != nil {
			return nil, err
		}
		if i >= len(c.named) || ino != c.named[i] {
			return nil, errs.E("", errs.Refused, "the name refers to an inode that the session has no write lease on", nil)
		}
		if ino == 0 || rename == nil || rename.OldParent == rename.NewParent {
			continue
		}
		if res, err := in.Read(tx, &meta.Lookup{Parent: name.Dir, Name: name.Name}); err != nil {
			return nil, err
		} else if res.(*meta.EntryResult).Attr.IsDir() {
			if err := checkDirectoryMove(tx, st, d, in); err != nil {
				return nil, err
			}
		}
	}
	in.Overdraft = &tree.Overdraft{Quota: d.available(Reserved{}), Left: &c.overdraft}
	if c.NoSpace {
		in.Overdraft.Quota = tree.Room{}
	}
	res, err := applyAcknowledged(tx, st, in, op)
	if entry, ok := res.(*meta.EntryResult); ok && op.Kind() == meta.KindMake && !entry.Created {
		return nil, errs.E("", errs.Exist, "the session was given the write lease on an inode that it did not create", nil)
	}
	return res, err
}

// checkDirectoryMove refuses a record that moves a directory to another parent, if the move may need
// recalls: it could leave the subtree of a session that has leases, or carry a tree into or out of a quota.
func checkDirectoryMove(v kv.View, st tree.Stamp, d *DriveState, in tree.Space) error {
	refused := errs.E("", errs.Refused, "only the servers can move a directory to another parent", nil)
	if st.Version < meta.GateDriveLease {
		return refused
	}
	if quotas, err := in.DirQuotas(v); err != nil {
		return err
	} else if len(quotas) > 0 {
		return refused
	}
	if d.Bound == 0 {
		return nil
	}
	sessions, err := Sessions(v)
	if slices.ContainsFunc(sessions, func(s Session) bool { return s.Drive == d.ID && s.Leases && s.Subtree() != 0 }) {
		return refused
	}
	return err
}

func (c *logChecker) save(tx kv.Tx, s meta.SessionID) {
	if c != nil && c.overdraft != c.stored {
		store(tx, keyOverdraft(s), &c.overdraft)
	}
}
