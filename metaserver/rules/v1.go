package rules

import "agentdrive/metaserver/meta"

// Touch is Stamp.Touch under the rules of meta.ClusterV1.
func Touch(a *meta.Attr, now int64) { Stamp{Now: now}.Touch(a) }

// Modify is Stamp.Modify under the rules of meta.ClusterV1.
func Modify(a *meta.Attr, now int64) { Stamp{Now: now}.Modify(a) }

// SetAttr is Stamp.SetAttr under the rules of meta.ClusterV1.
func SetAttr(a *meta.Attr, x *meta.SetAttr, now int64) error { return Stamp{Now: now}.SetAttr(a, x) }

// Wrote is Stamp.Wrote under the rules of meta.ClusterV1.
func Wrote(a *meta.Attr, cred meta.Cred, end uint64, killPriv bool, now int64) {
	Stamp{Now: now}.Wrote(a, cred, end, killPriv)
}

// Xattred is Stamp.Xattred under the rules of meta.ClusterV1.
func Xattred(a *meta.Attr, left bool, now int64) { Stamp{Now: now}.Xattred(a, left) }

// Made is Stamp.Made under the rules of meta.ClusterV1.
func Made(dir, child *meta.Attr, now int64) { Stamp{Now: now}.Made(dir, child) }

// Linked is Stamp.Linked under the rules of meta.ClusterV1.
func Linked(dir, n *meta.Attr, now int64) { Stamp{Now: now}.Linked(dir, n) }

// Unlinked is Stamp.Unlinked under the rules of meta.ClusterV1.
func Unlinked(dir, n *meta.Attr, now int64) { Stamp{Now: now}.Unlinked(dir, n) }

// Apply is Stamp.Renamed under the rules of meta.ClusterV1.
func (m *Move) Apply(now int64) { Stamp{Now: now}.Renamed(m) }
