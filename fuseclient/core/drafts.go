package core

import (
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// An upload creates a file without a name, a draft, and links the file once its data is safe. From
// meta.ClusterV7 both steps can be log records, so that a tree of small files needs no round trip for each.
// One record also replaces an old file, so no state of the drive lacks the name.
// A draft is a Make with Excl. The files of O_TMPFILE lack that, and are left to the servers.

func isDraft(body meta.Op) bool {
	o, ok := body.(*meta.Make)
	return ok && o.Unnamed() && o.Excl
}

// planDraft plans a Make of a file without a name.
func (c *Client) planDraft(p *plan, o *meta.Make) {
	mode := o.Mode & (meta.ModeType | meta.ModePerm)
	if p.atServer = !o.Excl || o.Name != "" || mode&meta.ModeType != meta.ModeRegular || c.prefetch.version < meta.GateDrafts; p.atServer {
		return
	}
	dir := p.needWriteLease(c, o.Parent)
	if dir == nil {
		return
	}
	// The servers report the errors, and apply a default ACL.
	p.atServer = rules.CheckDir(&dir.attr) != nil || rules.CheckLive(&dir.attr) != nil || dir.attr.Xattrs
	p.run = func(r *request) { c.makeLocal(r, o, dir, mode) }
}

// isOwnDraft reports whether a file is sure never to have had a name. For any other file, only the servers know.
func (c *Client) isOwnDraft(ino meta.Ino) bool {
	n := c.leases.nodeOf(ino)
	return n != nil && n.draft && n.private
}

// planDraftLink finishes planLink for a file without a name. taken is the inode that has the name now, or 0.
func (c *Client) planDraftLink(p *plan, o *meta.Link, dir *node, taken meta.Ino) {
	if p.atServer = taken != 0 && !o.Replace || o.If.Ino != 0 || !c.isOwnDraft(o.Ino); p.atServer {
		return
	}
	var old *node
	if taken != 0 {
		if old = p.needWriteLease(c, taken); old == nil {
			return
		}
		// The servers report the errors.
		p.atServer = c.mayLeaveSubtree(old) || rules.CheckUnlink(&meta.Unlink{Cred: o.Cred}, &dir.attr, &old.attr) != nil
	}
	p.err = rules.CheckLive(&dir.attr)
	p.run = func(r *request) { c.linkLocal(r, o, dir, c.leases.nodeOf(o.Ino), old) }
}

// commitDraft executes a Link with Replace, and never gives the name to a file that lacks some of its data. If the
// link can follow the data in the log at once, it cannot outlast that data. Then the servers usually get a small
// file in one entry, and store it once. In all other cases the link waits until the data is durable.
func (c *Client) commitDraft(r *request, o *meta.Link) {
	if !r.done && c.wb.isLogged(o.Ino) && c.changesLocally() && c.ses.leasesValid() && c.log.mayAppend() && !c.cache.mayBeRemoved(o) {
		p := c.planLocal(o)
		if p.run != nil && !p.atServer && p.err == nil && len(p.wants) == 0 && c.credit.coversMove(c.leases.nodeOf(o.Ino)) {
			p.run(r)
			return
		}
	}
	c.wb.afterSync(o.Ino, r, func(err error) {
		if err != nil {
			c.answer(r, nil, err)
		} else {
			c.tryLocal(r, o, 0)
		}
	})
}

// isLogged reports whether all data of an open file is in records that wait for no block, and none was lost.
func (wb *writeBack) isLogged(ino meta.Ino) bool {
	f, ok := wb.files.Get(ino)
	if !ok || f.stickyErr != nil || f.pendingErr != nil || f.syncErr != nil {
		return false
	}
	return f.dirty.bytes == 0 && len(f.serverWrites) == 0 && !slices.ContainsFunc(f.parts, func(p *part) bool { return p.rec == nil || !p.rec.ready })
}
