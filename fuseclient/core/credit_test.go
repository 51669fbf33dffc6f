package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// Credit under a quota is spent locally. On request the client returns the
// rest, and reports when the changes that used credit have reached the servers.
func TestCreditUnderAQuota(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.frame(&meta.Credited{Return: true}) // a limit was set
	told := frames[*meta.Credit](h)
	if len(told) != 2 || told[0].Held != (meta.Room{}) || told[1].Bytes != 0 {
		t.Fatalf("%+v", told)
	}
	h.advance(refusalBackoff)
	id := h.request(&meta.Make{Parent: 1, Name: "sync", Mode: meta.ModeRegular, Excl: true})
	if want := one(h, frames[*meta.Credit](h), "credits"); want.Bytes == 0 || want.Files == 0 || want.Groups != 0 {
		t.Fatalf("%+v", want)
	}
	dir := dirAttr(1)
	dir.Size = 1
	h.completeInval()
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(900, 0, 1), Created: true}, writeGrants(1, 900))
	h.wantResult(id)
	id = h.request(&meta.GetAttr{Ino: 1})
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: dir}, writeGrants(1))
	h.wantResult(id)
	h.frame(&meta.Credited{Bytes: 100, Files: 2})
	h.advance(refusalBackoff)
	a := h.make(1, "a", meta.ModeRegular|0o644)
	h.frame(&meta.Credited{Bytes: 0, Files: 0})
	frames[*meta.Credit](h)
	h.write(a.Ino, 0, 60)

	h.frame(&meta.Credited{Return: true})
	sent := take[Send](h)
	back, ok := sent[0].Frame.(*meta.Credit)
	if !ok || back.Held.Files != 1 || back.Held.Bytes < 60 || back.Bytes != 0 {
		t.Fatalf("%+v", sent[0].Frame)
	}
	if l, ok := sent[1].Frame.(*meta.Log); !ok || len(l.Records) != 2 {
		t.Fatalf("%+v", sent[1].Frame)
	}
	h.frame(&meta.LogAck{Seq: h.c.log.sent})
	if last := one(h, frames[*meta.Credit](h), "credits"); last.Held != (meta.Room{}) || last.Files != 0 {
		t.Fatalf("%+v", last)
	}
	// Nothing is left: the servers decide.
	h.request(WriteFile{Ino: a.Ino, Off: 60, Data: make([]byte, 10)})
	if o := h.op(); o.Op.Kind() != meta.KindWrite {
		t.Fatalf("%+v", o)
	}
}
