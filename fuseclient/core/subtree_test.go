package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A subtree mount that unlinks a file with other links may lose access to it.
// The servers would refuse the log records of later writes and end the session.
func TestUnlinkedFileMayBeOutside(t *testing.T) {
	linked := regular(10, 5, 1)
	linked.Nlink = 2
	for _, tt := range []struct {
		name string
		root meta.Ino
		op   meta.Op
		ino  meta.Ino // in the reply
		open bool
		sync bool
	}{
		{"unlink", 5, &meta.Unlink{Parent: 5, Name: "f"}, 10, true, true},
		{"unlink of a closed file", 5, &meta.Unlink{Parent: 5, Name: "f"}, 10, false, false},
		{"renamed over", 5, &meta.Rename{OldParent: 5, OldName: "g", NewParent: 5, NewName: "f"}, 11, false, true},
		{"whole drive", meta.RootIno, &meta.Unlink{Parent: meta.RootIno, Name: "f"}, 10, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newHarness(t)
			h.streamUp()
			h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(tt.root), TTLMillis: 15000, Now: 1e18})
			h.out = nil
			h.lookup(tt.root, "f", linked, writeGrants(tt.root, 10))
			h.lookup(tt.root, "g", regular(11, 5, 1), writeGrants(tt.root, 11))
			h.request(&meta.GetAttr{Ino: tt.root})
			for _, o := range sentOps(h) {
				h.replyWithGrants(o.ID, &meta.AttrResult{Attr: dirAttr(tt.root)}, writeGrants(tt.root))
			}
			if tt.open {
				h.step(OpenFile{Ino: 10})
			}
			h.out = nil
			id := h.request(tt.op)
			for _, v := range take[Invalidate](h) {
				h.step(Invalidated{Token: v.Token})
			}
			if tt.sync {
				a := linked
				a.Ino, a.Nlink = tt.ino, 1
				h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: a}, writeGrants(tt.root, tt.ino))
			}
			h.wantResult(id)
			if tt.root == meta.RootIno {
				return
			}
			id = h.request(WriteFile{Ino: 10, Data: []byte("x")})
			h.ackLog()
			for range 2 { // the lease is refused, and then the write
				for _, v := range take[Invalidate](h) {
					h.step(Invalidated{Token: v.Token})
				}
				if o := h.op(); o.Op.Kind() == meta.KindAcquire {
					h.reply(o.ID, &meta.AcquireResult{Attrs: make([]meta.Attr, 1)})
				} else {
					h.replyErr(o.ID, errs.Access)
				}
			}
			h.wantErr(id, errs.Access)
		})
	}
}

// The servers would refuse the write's log record, and end the session.
func TestRecallBuffersNoWriteOutsideSubtree(t *testing.T) {
	h := withCredit(t)
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.step(OpenFile{Ino: 10})
	h.write(10, 0, 1)
	h.c.leases.nodeOf(10).outsideSubtree = true
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	h.request(WriteFile{Ino: 10, Data: []byte("x")})
	for _, a := range take[Answer](h) {
		t.Errorf("the write was answered without the servers: %+v", a)
	}
}
