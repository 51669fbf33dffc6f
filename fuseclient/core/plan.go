package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// plan says whether a mutation can run locally: what it still lacks, or how to
// run it.
type plan struct {
	body     meta.Op
	atServer bool         // the servers must execute it
	wants    []meta.Grant // leases to request first
	lookup   *meta.Lookup // a name to resolve first
	err      error        // the error that package rules gives
	run      func(r *request)
}

// needWriteLease returns the inode's node if it can be changed locally.
// Otherwise it adds a write lease to p.wants and returns nil.
func (p *plan) needWriteLease(c *Client, ino meta.Ino) *node {
	n := c.leases.nodeOf(ino)
	c.drive.upgrade(n)
	if !c.leases.canMutate(n) {
		p.wants = append(p.wants, meta.Grant{Ino: ino, Kind: meta.LeaseWrite})
		return nil
	}
	c.prefetch.noteUse(n, listWrite)
	return n
}

// findName looks a name up in a directory under a write lease. If the cache
// cannot tell, it sets p.lookup and ok is false.
func (p *plan) findName(c *Client, dir *node, name string) (ino meta.Ino, ok bool) {
	ino, _, known := dir.dir.find(name)
	if !known || c.cache.nameChanging(dir, name) {
		if e := dir.dir.get(name); e != nil && (e.mutating > 0 || e.recalls > 0) {
			p.atServer = true
		}
		p.lookup = &meta.Lookup{Parent: dir.ino, Name: name}
		return 0, false
	}
	return ino, true
}

// planLocal works out what a mutation needs to run locally.
func (c *Client) planLocal(body meta.Op) *plan {
	p := &plan{body: body}
	switch o := body.(type) {
	case *meta.Make:
		c.planMake(p, o)
	case *meta.Link:
		c.planLink(p, o)
	case *meta.Unlink:
		c.planRemove(p, o.Parent, o.Name)
	case *meta.Rmdir:
		c.planRemove(p, o.Parent, o.Name)
	case *meta.Rename:
		c.planRename(p, o)
	case *meta.SetAttr:
		if n := p.needWriteLease(c, o.Ino); n != nil {
			p.err = rules.CheckSetAttr(&n.attr, o)
			p.run = func(r *request) { c.setAttrLocal(r, o, n) }
		}
	default:
		p.atServer = true
	}
	return p
}

func (c *Client) planMake(p *plan, o *meta.Make) {
	if o.Unnamed() {
		c.planDraft(p, o)
		return
	}
	mode, err := rules.CheckMake(o)
	p.err = err
	if err != nil {
		return
	}
	dir := p.needWriteLease(c, o.Parent)
	if dir == nil {
		return
	}
	if p.err = rules.CheckDir(&dir.attr); p.err != nil {
		return
	}
	ino, ok := p.findName(c, dir, o.Name)
	switch {
	case !ok:
	case ino != 0:
		p.atServer = true // the name exists: the servers decide the outcome
	case o.Mode&meta.MakeInherit != 0 && dir.attr.Xattrs:
		p.atServer = true // there may be a default ACL
	default:
		if p.err = rules.CheckLive(&dir.attr); p.err == nil {
			p.run = func(r *request) { c.makeLocal(r, o, dir, mode) }
		}
	}
}

func (c *Client) planLink(p *plan, o *meta.Link) {
	if p.err = rules.CheckName(o.Name); p.err != nil {
		return
	}
	if p.atServer = o.Replace && !c.isOwnDraft(o.Ino); p.atServer {
		return
	}
	dir, n := p.needWriteLease(c, o.Parent), p.needWriteLease(c, o.Ino)
	if dir == nil || n == nil {
		return
	}
	if p.err = rules.CheckDir(&dir.attr); p.err != nil {
		return
	}
	ino, ok := p.findName(c, dir, o.Name)
	if !ok {
		return
	}
	if pn, _ := c.pins.table.Get(o.Ino); !pn.isHeld() {
		p.atServer = true // the answer would create a kernel reference without a pin
		return
	}
	if n.attr.Nlink == 0 {
		c.planDraftLink(p, o, dir, ino)
		return
	}
	p.err = rules.CheckLink(o, &dir.attr, &n.attr, ino != 0)
	p.run = func(r *request) { c.linkLocal(r, o, dir, n, nil) }
}

// planRemove plans Unlink and Rmdir.
func (c *Client) planRemove(p *plan, parent meta.Ino, name string) {
	if p.err = rules.CheckName(name); p.err != nil {
		return
	}
	dir := p.needWriteLease(c, parent)
	p.needWriteLeaseByName(c, parent, name)
	if dir == nil || len(p.wants) > 0 {
		return
	}
	if p.err = rules.CheckDir(&dir.attr); p.err != nil {
		return
	}
	ino, ok := p.findName(c, dir, name)
	switch {
	case !ok:
		return
	case ino == 0:
		p.err = errNoEntry
		return
	}
	n := c.leases.nodeOf(ino)
	if _, used := c.wb.files.Get(ino); used && c.mayLeaveSubtree(n) {
		p.atServer = true // its buffered writes could follow the removal in the log
		return
	}
	switch o := p.body.(type) {
	case *meta.Unlink:
		p.err = rules.CheckUnlink(o, &dir.attr, &n.attr)
	case *meta.Rmdir:
		p.err = rules.CheckRmdir(o, &dir.attr, &n.attr)
	}
	p.run = func(r *request) { c.removeLocal(r, p.body, dir, n, name) }
}

// mayLeaveSubtree reports whether removing one name of an inode could take it
// out of the mount's subtree, because its other links may be outside. The
// servers would then refuse log records of later writes to it, and end the
// session. A private file cannot leave: this mount made all its links, and
// another session must recall it to add one or to move one out.
func (c *Client) mayLeaveSubtree(n *node) bool {
	return c.ses.root != meta.RootIno && !n.attr.IsDir() && n.attr.Nlink > 1 && !n.private
}

// planRename plans a Rename. Exchanges and whiteouts go to the servers.
func (c *Client) planRename(p *plan, o *meta.Rename) {
	if o.Flags&(meta.RenameExchange|meta.RenameWhiteout) != 0 {
		p.atServer = true
		return
	}
	if p.err = rules.CheckRename(o); p.err != nil {
		return
	}
	if p.err = rules.CheckName(o.OldName); p.err != nil {
		return
	}
	from := p.needWriteLease(c, o.OldParent)
	to := from
	if o.NewParent != o.OldParent {
		to = p.needWriteLease(c, o.NewParent)
	}
	p.needWriteLeaseByName(c, o.OldParent, o.OldName)
	p.needWriteLeaseByName(c, o.NewParent, o.NewName)
	if len(p.wants) > 0 || from == nil || to == nil {
		return
	}
	if p.err = rules.CheckDir(&from.attr); p.err == nil {
		p.err = rules.CheckDir(&to.attr)
	}
	if p.err != nil {
		return
	}
	old, ok := p.findName(c, from, o.OldName)
	if !ok {
		return
	}
	if old == 0 {
		p.err = errNoEntry
		return
	}
	taken, ok := p.findName(c, to, o.NewName)
	if !ok {
		return
	}
	c.planMove(p, o, [3]*node{from, to, c.leases.nodeOf(old)}, taken)
}

// needWriteLeaseByName is needWriteLease for the inode that a name refers to,
// if the name is cached.
func (p *plan) needWriteLeaseByName(c *Client, dir meta.Ino, name string) {
	if d := c.leases.nodeOf(dir); d != nil && c.leases.canRead(d) && d.dir != nil {
		if ino, _, known := d.dir.find(name); known && ino != 0 {
			p.needWriteLease(c, ino)
		}
	}
}

// planMove finishes planRename. n holds the old directory, the new directory
// and the moved inode.
func (c *Client) planMove(p *plan, o *meta.Rename, n [3]*node, taken meta.Ino) {
	from, to, moved := n[0], n[1], n[2]
	var ancestors []*node
	if moved.attr.IsDir() && from != to {
		ancestors = c.planDirectoryMove(p, moved, to)
		if p.atServer || len(p.wants) > 0 {
			return
		}
	}
	if p.err = rules.CheckNew(o, &to.attr, taken != 0); p.err != nil {
		return
	}
	m := &rules.Move{Op: o, From: &from.attr, To: &to.attr, Moved: &moved.attr}
	var over *node
	if taken != 0 {
		over = c.leases.nodeOf(taken)
		m.Over = &over.attr
		if over.attr.IsDir() && from != to || c.mayLeaveSubtree(over) {
			p.atServer = true
			return
		}
	}
	if m.Nothing() {
		p.atServer = true // a no-op, but the kernel still moves its entry: see moveEntryTimeouts
		return
	}
	p.err = m.Check()
	p.run = func(r *request) { c.renameLocal(r, m, [4]*node{from, to, moved, over}, ancestors) }
}
