package core

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// touched lists the names and inodes that a synchronous mutation changes. Their
// cached state is dropped before the mutation is sent, and filled again from
// its reply.
type touched struct {
	names []nameKey
	inos  []meta.Ino
}

// touchedBy returns what an operation changes. The inodes behind its names are
// included as far as they are cached.
func (ic *inodeCache) touchedBy(body meta.Op, inos []meta.Ino) (t touched) {
	t.inos = append(t.inos, inos...)
	name := func(dir meta.Ino, name string) {
		t.names = append(t.names, nameKey{dir, name})
		t.inos = append(t.inos, dir)
		// An invalid entry keeps its old inode. A later lookup without a lease
		// on the directory is recorded only in recentNames, so check both.
		a, b := ic.lastKnownIno(nameKey{dir, name}), ic.recent.byName[nameKey{dir, name}]
		if a != 0 {
			t.inos = append(t.inos, a)
		}
		if b != 0 && b != a {
			t.inos = append(t.inos, b)
		}
	}
	if create, ok := body.(*meta.Make); ok && create.Unnamed() {
		return t
	}
	desc := meta.Describe(body)
	for _, n := range desc.Names {
		name(n.Dir, n.Name)
	}
	t.inos = append(t.inos, desc.Inodes...)
	return t
}

// submitMutation sends a synchronous mutation, ordered after the current log.
// First it drops what the client and the kernel cache about everything that
// will change. Otherwise a process on this mount could see the old state after
// another mount has seen the new one. inos lists inodes that the operation
// changes without naming them.
func (c *Client) submitMutation(o *op, inos ...meta.Ino) {
	t := c.cache.touchedBy(o.body, inos)
	o.touched = &t
	done := o.done
	o.done = func(res meta.Result, err error) {
		c.cache.onMutationDone(o, res, err)
		done(res, err)
	}
	for _, ino := range t.inos {
		if n := c.leases.nodeOf(ino); n != nil && n.lease == meta.LeaseWrite {
			c.wb.logBufferedData(ino)
		}
	}
	items := c.cache.selfRecall(o, &t)
	o.afterSeq = c.log.last
	c.log.flushTo = max(c.log.flushTo, o.afterSeq)
	if len(items) == 0 {
		c.ops.submit(o)
		return
	}
	c.ops.awaitingInval++
	c.inval.invalidate(items, func() {
		c.ops.awaitingInval--
		if !o.dropped {
			o.afterSeq = min(o.afterSeq, c.log.last) // the session may have been replaced meanwhile
			c.ops.submit(o)
		}
	})
}

// selfRecall drops and blocks the cached state that an operation changes, as a
// recall from the servers would, and returns the kernel invalidations that are
// needed (decision 0008).
func (ic *inodeCache) selfRecall(o *op, t *touched) (items []Inval) {
	broken := ic.c.breaksRule("D4-no-self-recall")
	for _, k := range t.names {
		n := ic.c.leases.ensureNode(k.parent)
		if !broken && ic.c.cfg.IncEpoch {
			items = ic.c.inval.invalNames(items, n, []string{k.name})
		}
		e := ic.ensureDir(n).ensureEntry(k.name)
		e.mutating++
		if !broken {
			e.valid = false
		}
	}
	ic.removals.begin(o.body, ic.c.now)
	content := changesContent(o.body)
	for _, ino := range t.inos {
		n := ic.c.leases.ensureNode(ino)
		if n.lease == meta.LeaseWrite {
			ic.c.wb.logBufferedData(ino) // so that the reply's attributes include the data
		}
		n.mutating++
		n.draft = n.draft && o.body.Kind() != meta.KindLink
		ic.absent.drop(ino)
		if !slices.ContainsFunc(t.names, func(k nameKey) bool { return k.parent == ino }) {
			ic.dropAccess(n)
		}
		if !broken {
			items = ic.c.inval.invalAttr(items, n)
			n.attrValid = false
		}
		if content && !ic.c.reads.keepsMap(o.body) {
			ic.c.reads.dropMap(ino)
		}
	}
	return items
}

func changesContent(body meta.Op) bool {
	return meta.Describe(body).Access == meta.ChangesContent
}

// unblock undoes the blocking by selfRecall, once the mutation has finished or
// was withdrawn.
func (ic *inodeCache) unblock(o *op) {
	t := o.touched
	if t == nil {
		return
	}
	o.touched = nil
	ic.removals.end(o.body)
	for _, k := range t.names {
		if n := ic.c.leases.nodeOf(k.parent); n != nil && n.dir != nil {
			if e := n.dir.get(k.name); e != nil {
				e.mutating = max(e.mutating-1, 0)
				n.dir.removeIfRedundant(e)
			}
		}
	}
	for _, ino := range t.inos {
		if n := ic.c.leases.nodeOf(ino); n != nil {
			n.mutating = max(n.mutating-1, 0)
			ic.c.leases.removeIfUnused(n)
			ic.c.pins.unpinIfUnused(ino) // the kernel may have forgotten it meanwhile
		}
	}
}

// onMutationDone updates the cache from the reply to a synchronous mutation.
func (ic *inodeCache) onMutationDone(o *op, res meta.Result, err error) {
	if o.touched == nil {
		return
	}
	for _, k := range o.touched.names {
		if n := ic.c.leases.nodeOf(k.parent); n != nil {
			ic.c.leases.touchNode(n)
			n.editExtra().namesChangedAfter = ic.c.ops.lastID
		}
	}
	for _, ino := range o.touched.inos {
		if n := ic.c.leases.nodeOf(ino); n != nil {
			n.changedAfter = ic.c.ops.lastID
			n.dropHeldName()
		}
	}
	t := o.touched
	ic.unblock(o)
	if err != nil {
		return
	}
	ic.dropUnexpectedInode(t, res)
	ic.releaseOutsideSubtree(o.body, t, res)
	switch b := o.body.(type) {
	case *meta.Make:
		ic.cacheEntryResult(o, b.Parent, b.Name, res)
	case *meta.Link:
		ic.cacheEntryResult(o, b.Parent, b.Name, res)
	case *meta.Unlink:
		ic.cacheName(o, b.Parent, b.Name, 0, 0)
		ic.cacheAttrResult(o, res)
		ic.noteIfUnlinked(res)
	case *meta.Rmdir:
		ic.cacheName(o, b.Parent, b.Name, 0, 0)
		ic.noteIfUnlinked(res)
	case *meta.Rename:
		a, ok := res.(*meta.AttrResult)
		if !ok {
			return
		}
		defer ic.moveEntryTimeouts(b)()
		// A rename between two links of one inode keeps both names, so with
		// several links the old name may still exist.
		moved := b.OldParent != b.NewParent || b.OldName != b.NewName
		if b.Flags&(meta.RenameExchange|meta.RenameWhiteout) == 0 && moved && (a.Attr.Nlink == 1 || a.Attr.IsDir()) {
			ic.cacheName(o, b.OldParent, b.OldName, 0, 0)
		}
		ic.cacheName(o, b.NewParent, b.NewName, a.Attr.Ino, a.Attr.Mode)
		ic.noteHeldName(o, b.NewParent, b.NewName, a.Attr.Ino)
		ic.cacheAttrResult(o, res)
	case *meta.Write:
		ic.cacheAttrResult(o, res)
		// The reply grants the write lease as soon as an Acquire could.
		if n := ic.c.leases.nodeOf(b.Ino); n != nil && n.lease < meta.LeaseWrite && n.readExtra().refusedUntil != 0 {
			n.extra.refusedUntil = ic.c.now + refusalBackoff
		}
	default:
		ic.cacheAttrResult(o, res)
	}
}

// moveEntryTimeouts handles a synchronous Rename on a kernel without epochs.
// The kernel moves or exchanges its entries together with their timeouts, even
// into a directory without a lease. This function reads the timeouts of both
// names, and the returned one records them under the new names and invalidates
// those. With epochs, selfRecall has invalidated both names already.
func (ic *inodeCache) moveEntryTimeouts(o *meta.Rename) (apply func()) {
	if ic.c.cfg.IncEpoch {
		return func() {}
	}
	find := func(dir meta.Ino, name string) (e entry) {
		if n := ic.c.leases.nodeOf(dir); n != nil {
			if x := n.dir.get(name); x != nil && ic.kernelCaches(x) {
				e = *x
			}
		}
		return e
	}
	var items []Inval
	carry := func(dir meta.Ino, name string, src entry) {
		if src.until > ic.c.now {
			d := ic.ensureDir(ic.c.leases.ensureNode(dir))
			e := d.ensureEntry(name)
			e.until, e.epoch = max(e.until, src.until), src.epoch
			e.invalToken = uint32(ic.c.leases.lastInvalToken)
			d.until = max(d.until, e.until)
			items = append(items, Inval{Dir: dir, Name: name})
		}
	}
	from, to := find(o.OldParent, o.OldName), find(o.NewParent, o.NewName)
	return func() {
		carry(o.NewParent, o.NewName, from)
		if o.Flags&meta.RenameExchange != 0 {
			carry(o.OldParent, o.OldName, to)
		}
		if len(items) > 0 {
			ic.c.inval.invalidate(items, nil)
		}
	}
}

// dropUnexpectedInode handles a reply which shows that a name referred to a
// different inode than the cache said. selfRecall missed that inode, so its
// attributes are dropped now.
func (ic *inodeCache) dropUnexpectedInode(t *touched, res meta.Result) {
	a, ok := res.(*meta.AttrResult)
	if ok && !slices.Contains(t.inos, a.Attr.Ino) {
		ic.dropStaleAttr(a.Attr.Ino)
	}
}

// releaseOutsideSubtree releases the leases of inodes that a mutation may have
// removed from the mount's subtree; see mayLeaveSubtree. From then on the
// servers decide what their open handles may do.
func (ic *inodeCache) releaseOutsideSubtree(body meta.Op, t *touched, res meta.Result) {
	a, ok := res.(*meta.AttrResult)
	if e, linked := res.(*meta.EntryResult); linked && meta.IsReplacement(body) {
		a, ok = &meta.AttrResult{Attr: e.Attr}, true
	}
	if !ok || ic.c.ses.root == meta.RootIno {
		return
	}
	stays := func(ino meta.Ino) bool { return ino != a.Attr.Ino }
	switch body.(type) {
	case *meta.Unlink:
		if a.Attr.Nlink == 0 {
			return
		}
	case *meta.Rename, *meta.Link: // the reply describes the moved inode; the one that it replaced may have left
		stays = func(ino meta.Ino) bool {
			return ino == a.Attr.Ino || slices.ContainsFunc(t.names, func(k nameKey) bool { return k.parent == ino })
		}
	default:
		return
	}
	for _, ino := range t.inos {
		if n := ic.c.leases.nodeOf(ino); n != nil && n.lease > meta.LeaseNone && !stays(ino) {
			n.outsideSubtree = true
			if !ic.c.leases.inUse(n) {
				ic.c.leases.release([]*node{n})
			}
		}
	}
}

// dropStaleAttr drops an inode's cached attributes, here and in the kernel.
func (ic *inodeCache) dropStaleAttr(ino meta.Ino) {
	n := ic.c.leases.nodeOf(ino)
	if n == nil {
		return
	}
	if n.lease == meta.LeaseWrite {
		ic.c.wb.logBufferedData(ino) // so that the next reply, ordered after the log, includes the data
	}
	n.attrValid = false
	n.dropHeldName()
	ic.dropAccess(n)
	n.changedAfter = ic.c.ops.lastID
	if items := ic.c.inval.invalAttr(nil, n); len(items) > 0 {
		ic.c.inval.invalidate(items, nil)
	}
}

// cacheName caches what the reply to a mutation says about a name, if it grants
// the directory.
func (ic *inodeCache) cacheName(o *op, dir meta.Ino, name string, ino meta.Ino, typ uint32) {
	n := ic.c.leases.grantedNode(o, dir)
	if n == nil || n.dir == nil && ino == 0 {
		return
	}
	e := ic.ensureDir(n).ensureEntry(name)
	if e.mutating > 0 || e.recalls > 0 {
		n.dir.removeIfRedundant(e)
		return
	}
	n.dir.set(name, ino, typ)
}

func (ic *inodeCache) cacheEntryResult(o *op, dir meta.Ino, name string, res meta.Result) {
	if e, ok := res.(*meta.EntryResult); ok {
		if name != "" {
			ic.cacheName(o, dir, name, e.Attr.Ino, e.Attr.Mode)
			ic.noteHeldName(o, dir, name, e.Attr.Ino)
		}
		if n := ic.c.leases.nodeOf(e.Attr.Ino); n != nil && e.Attr.Nlink > 0 {
			n.unlinked = false // an unnamed file was linked
		}
		if n := ic.c.leases.grantedNode(o, e.Attr.Ino); n != nil {
			ic.cacheAttr(o, n, &e.Attr)
			n.forOthers = e.Created && ic.isContended(dir)
			if e.Created && e.Attr.IsDir() && n.dir == nil {
				ic.ensureDir(n).listedTo = listedAll // a new directory is empty
			}
		}
	}
}

// noteIfUnlinked marks the inode as unlinked if a removal took its last name.
func (ic *inodeCache) noteIfUnlinked(res meta.Result) {
	if a, ok := res.(*meta.AttrResult); ok && a.Attr.Nlink == 0 {
		if n := ic.c.leases.nodeOf(a.Attr.Ino); n != nil {
			ic.c.leases.markUnlinked(n)
		}
	}
}

func (ic *inodeCache) cacheAttrResult(o *op, res meta.Result) {
	if a, ok := res.(*meta.AttrResult); ok {
		if n := ic.c.leases.grantedNode(o, a.Attr.Ino); n != nil {
			ic.cacheAttr(o, n, &a.Attr)
		}
	}
}

// cacheAttr caches attributes that a reply granted, unless the client has newer
// ones.
func (ic *inodeCache) cacheAttr(o *op, n *node, a *meta.Attr) {
	if n.lastSeq > ic.c.log.acked && o.afterSeq < n.lastSeq {
		return // the reply may lack earlier local changes
	}
	if o.body.Kind().IsRead() && o.id <= n.changedAfter || n.attrValid || n.mutating > 0 ||
		n.recalls > 0 || n.lease == meta.LeaseNone || ic.c.wb.hasUnpublished(n.ino) {
		return
	}
	n.attr, n.attrValid, n.bytesEstimated = *a, true, false
	ic.c.wb.raiseMinMapVersion(*a) // extent maps in flight may be older
	if a.Nlink == 0 {
		ic.c.leases.markUnlinked(n)
	}
}

// cacheReadAttr is cacheAttr for a lookup, listing or GetAttr. The servers answer those only within the
// mount's subtree, so a read that followed all of the client's changes proves that the inode is still inside.
func (ic *inodeCache) cacheReadAttr(o *op, n *node, a *meta.Attr) {
	if n.lastSeq <= o.afterSeq && o.id > n.changedAfter && n.mutating == 0 {
		n.outsideSubtree = false
	}
	ic.cacheAttr(o, n, a)
}

// cacheReadResult caches the granted parts of the reply to a read.
func (ic *inodeCache) cacheReadResult(o *op, res meta.Result, err error) {
	switch b := o.body.(type) {
	case *meta.Lookup:
		n := ic.c.leases.grantedDir(o, b.Parent)
		if n != nil && o.id <= n.readExtra().namesChangedAfter {
			n = nil
		}
		if errs.Is(err, errs.NotExist) {
			if n != nil && rules.CheckName(b.Name) == nil {
				ic.ensureDir(n).fill(b.Name, 0, 0)
			}
			return
		}
		e, ok := res.(*meta.EntryResult)
		if !ok {
			return
		}
		if n != nil {
			ic.ensureDir(n).fill(b.Name, e.Attr.Ino, e.Attr.Mode)
		}
		if m := ic.c.leases.grantedNode(o, e.Attr.Ino); m != nil {
			m.parent = b.Parent
			ic.cacheReadAttr(o, m, &e.Attr)
		}
		ic.noteHeldName(o, b.Parent, b.Name, e.Attr.Ino)
	case *meta.GetAttr:
		if a, ok := res.(*meta.AttrResult); ok {
			if n := ic.c.leases.grantedNode(o, b.Ino); n != nil {
				ic.cacheReadAttr(o, n, &a.Attr)
			}
		}
		ic.cacheAccess(o, res)
	case *meta.ReadDir:
		if d, ok := res.(*meta.DirResult); ok {
			ic.cacheDirPage(o, b, d)
		}
	case *meta.Readlink:
		if t, ok := res.(*meta.BytesResult); ok {
			if n := ic.c.leases.grantedNode(o, b.Ino); n != nil && n.mutating == 0 {
				n.editExtra().target = t.Data
			}
		}
	case *meta.ReadMap:
		if m, ok := res.(*meta.MapResult); ok {
			if n := ic.c.leases.grantedNode(o, m.Attr.Ino); n != nil {
				ic.cacheAttr(o, n, &m.Attr)
			}
		}
	}
}

func (ic *inodeCache) cacheDirPage(o *op, b *meta.ReadDir, d *meta.DirResult) {
	if n := ic.c.leases.grantedDir(o, b.Dir); n != nil && o.id > n.readExtra().namesChangedAfter {
		to := uint64(listedAll)
		if !d.EOF {
			to = b.Cookie
			if k := len(d.Entries); k > 0 {
				to = d.Entries[k-1].Cookie
			}
		}
		ic.ensureDir(n).fillPage(b.Cookie, to, d.Entries)
		for i := 0; d.Plus && i < len(d.Entries); i++ {
			ic.c.leases.ensureNode(d.Entries[i].Attr.Ino).parent = b.Dir // also if another mount holds the entry
		}
	}
	if !d.Plus {
		return
	}
	// A listing has many grants. Mark their nodes in one pass instead of
	// searching the grants for each entry.
	for _, g := range o.grants {
		if n := ic.c.leases.nodeOf(g.Ino); n != nil && o.id > n.releasedAfter && g.Ino != b.Dir {
			n.grantedBy = o.id
		}
	}
	for i := range d.Entries {
		a := &d.Entries[i].Attr
		if n := ic.c.leases.nodeOf(a.Ino); n != nil && n.grantedBy == o.id && n.lease > meta.LeaseNone {
			ic.cacheReadAttr(o, n, a)
		}
	}
}
