package state

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

// recoverWriteLog takes a write log through its life, and tries each step at the wrong time too.
func (w *writer) recoverWriteLog() {
	const drive = 9
	expect := func(accepted bool, op Internal) meta.Result {
		w.t.Helper()
		o := w.apply(op)
		if (o.Err == nil) != accepted {
			w.t.Fatalf("%T: got %v, want accepted=%v", op, o.Err, accepted)
		}
		return o.Result
	}
	open := func(nonce byte) Internal {
		return &OpenSession{Open: meta.Open{Nonce: [16]byte{15: nonce}, Capability: meta.Capability{Drive: drive, Path: "/"}}}
	}
	expect(true, &InitDrive{Drive: drive, Name: "volume"})
	holder, other := expect(true, open(1)).(*meta.SessionResult), expect(true, open(2)).(*meta.SessionResult)
	create := &meta.Make{Parent: meta.RootIno, Name: "data", Mode: meta.ModeRegular}
	file := w.run([]Item{{Session: holder.Session, Epoch: holder.Epoch, ID: 1, Op: create}})[0].Result.(*meta.EntryResult).Attr.Ino
	start := &WriteLog{Session: holder.Session, Ino: file, Descriptor: writelog.Descriptor{Folded: 1 << 32, Members: []chunk.ServerID{1}}}
	replay := &ReplayWriteLog{Drive: drive, Session: holder.Session, Op: &meta.Write{
		Ino: file, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}},
	}}

	expect(false, start) // the other session could cache what a replay changes
	expect(true, &CloseSession{Session: other.Session})
	expect(true, start)
	expect(false, open(3))
	expect(false, replay)

	expect(true, &CloseSession{Session: holder.Session})
	expect(false, &WriteLog{Session: holder.Session, Descriptor: writelog.Descriptor{Folded: 2 << 32}})
	expect(false, open(3))
	expect(true, replay)
	expect(true, &ReplayWriteLog{Drive: drive, Session: holder.Session})
	expect(true, open(3))
	expect(false, replay)
}
