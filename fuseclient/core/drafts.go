package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// An upload creates a file without a name, a draft, and links the file once its data is durable. From
// meta.ClusterV7 both steps can be log records, so that a tree of small files needs no round trip for each.
// A draft is a Make with Excl. The files of O_TMPFILE lack that, and are left to the servers.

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

// planDraftLink finishes planLink for a file without a name. It leaves the replacement of a file to the servers.
func (c *Client) planDraftLink(p *plan, o *meta.Link, dir *node, taken bool) {
	if p.atServer = taken || o.If.Ino != 0 || !c.isOwnDraft(o.Ino); p.atServer {
		return
	}
	p.err = rules.CheckLive(&dir.attr)
	p.run = func(r *request) { c.linkLocal(r, o, dir, c.leases.nodeOf(o.Ino)) }
}
