package meta

import "agentdrive/internal/wire"

// Condition makes an Unlink, Rename or Link fail with errs.Exist unless the name that it removes or
// replaces refers to a file in this state, and a Write unless its file is. Like any such operation it first
// recalls the file's leases, so writes that a mount has buffered count. It needs ClusterV4 and is never
// part of a session's log. Without Ino there is no condition.
type Condition struct {
	Ino         Ino
	DataVersion uint64
	Mtime       int64 // after a rollback, a file can reach a DataVersion again
}

// IfUnchanged returns the condition that a file is still as a describes it.
func IfUnchanged(a Attr) Condition { return Condition{a.Ino, a.DataVersion, a.Mtime} }

func (x *Condition) wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	if x.Ino != 0 {
		c.U64(&x.DataVersion)
		c.I64(&x.Mtime)
	}
}

// ConditionOf returns the condition of an Unlink, Rename or Write, or nil.
func ConditionOf(op Op) *Condition {
	if x := conditionField(op); x != nil && x.Ino != 0 {
		return x
	}
	return nil
}

func conditionField(op Op) *Condition {
	switch x := op.(type) {
	case *Unlink:
		return &x.If
	case *Rename:
		return &x.If
	case *Write:
		return &x.If
	}
	return nil
}
