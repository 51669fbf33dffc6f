package tree

import (
	"math"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// clone executes Clone.
func (u *unit) clone(x *meta.Clone) (meta.Result, error) {
	const op = "tree.clone"
	if u.Version < meta.GateClone {
		return nil, fail(op, errs.Unsupported, "needs cluster version %d", meta.GateClone)
	}
	target, err := u.loadForClone(x.Ino)
	if err != nil {
		return nil, err
	}
	holder := u
	if u.Source != nil {
		holder = u.Source.newUnit(u.store, u.st) // only reads
	}
	source, err := holder.loadForClone(x.Source)
	if err != nil {
		return nil, err
	}
	length := min(x.Len, source.Size-min(source.Size, x.SourceOff))
	switch {
	case length == 0:
		return &meta.AttrResult{Attr: target.Attr, Off: x.Off}, nil
	case x.Off > meta.MaxSize-length:
		return nil, fail(op, errs.FileTooLarge, "range %d+%d", x.Off, length)
	case source == target && x.Off < x.SourceOff+length && x.SourceOff < x.Off+length:
		return nil, fail(op, errs.Invalid, "the ranges overlap")
	}
	copied, length, err := holder.cloneStep(source, x.SourceOff, length)
	if err != nil {
		return nil, err
	}
	replaced, length, err := u.cloneStep(target, x.Off, length)
	if err != nil {
		return nil, err
	}
	end, sourceEnd := x.Off+length, x.SourceOff+length
	ch := change{drop: replaced}
	for _, e := range replaced {
		ch.put = append(ch.put, e.without(x.Off, end)...)
	}
	for _, e := range copied {
		if e.Off >= sourceEnd {
			break
		}
		e = e.part(max(e.Off, x.SourceOff), min(e.end(), sourceEnd))
		e.Off, e.Version = e.Off-x.SourceOff+x.Off, target.DataVersion+1
		ch.put = append(ch.put, e)
	}
	u.ensureContent(target)
	u.execute(target, ch, nil)
	u.stamp().Wrote(&target.Attr, x.Cred, end, x.KillPriv)
	changed(target)
	return &meta.AttrResult{Attr: target.Attr, Off: end}, nil
}

// loadForClone loads a regular file that has no dead extents. Those could use up a
// step, whose count of 0 would mean the end of the file.
func (u *unit) loadForClone(ino meta.Ino) (*node, error) {
	n, err := u.load(ino)
	if err != nil {
		return nil, err
	}
	if n.Trim.To != 0 {
		return nil, fail("tree.clone", errs.Again, "inode %d has a trim pending", ino)
	}
	return n, rules.CheckWrite(&n.Attr)
}

// cloneStep shortens a range to what one Clone handles, which is never nothing, and
// returns the extents that overlap it.
func (u *unit) cloneStep(n *node, off, length uint64) ([]extent, uint64, error) {
	end, _, err := u.reach(n.Content, off, off+length, meta.MaxExtents)
	if err != nil {
		return nil, 0, err
	}
	count, inline := 0, 0
	found, _, err := u.collectUpTo(u.tx, &n.inode, off, end, math.MaxInt, func(e *extent) bool {
		count, inline = count+1, inline+len(e.Inline)
		if count > min(u.maxCut(), meta.MaxExtents) || inline > meta.MaxCloneInline {
			end = min(end, e.Off)
		}
		return e.Off < end
	})
	return found, end - off, err
}
