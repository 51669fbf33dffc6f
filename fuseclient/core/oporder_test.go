package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// The servers answer ESTALE for an inode whose creation they have not applied.
func TestOperationsFollowTheCreationOfTheirInode(t *testing.T) {
	for name, run := range map[string]func(*harness, meta.Ino){
		"a read on a new stream": func(h *harness, ino meta.Ino) {
			h.reconnect()
			h.request(ReadFile{Ino: ino, Len: 100})
		},
		"a read after the maps' lifetime": func(h *harness, ino meta.Ino) {
			h.c.reads.mapsExpiredAt -= Time(meta.MapLifetime)
			h.frame(&meta.Renewed{})
			h.request(ReadFile{Ino: ino, Len: 100})
		},
		"a lock in a long outage": func(h *harness, ino meta.Ino) {
			h.streamDown()
			h.advance(h.c.ses.ttl)
			h.request(lockBy(ino, 7, false))
			h.streamUp()
			h.welcome(h.c.ses.id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := withCredit(t)
			ino := h.createFile("f")
			creation := h.c.log.last
			run(h, ino)
			if o := h.op(); o.After < creation || h.c.log.sent < creation {
				t.Errorf("%T follows record %d, and %d is sent; record %d creates the file", o.Op, o.After, h.c.log.sent, creation)
			}
		})
	}
}

// A new stream has a small window. The servers do not let a read wait for records that they have not received.
func TestResentOperationFollowsItsRecords(t *testing.T) {
	const files = 200
	h := withWriteLeases(t, behindTunnel)
	for i := range meta.Ino(files) {
		h.hold(meta.LeaseWrite, regular(100+i, 0, 1))
		h.write(100+i, 0, 4000)
	}
	h.step(TunnelWindow{Bytes: 16 << 20})
	h.request(SyncAll{})
	h.request(&meta.Lookup{Parent: 1, Name: "a"})
	if o := h.op(); o.After != files {
		t.Fatalf("the lookup follows record %d", o.After)
	}
	h.step(TunnelWindow{Bytes: 0})
	h.reconnect()
	var received uint64
	for _, f := range frames[meta.Frame](h) {
		switch f := f.(type) {
		case *meta.Log:
			received = f.First + uint64(len(f.Records)) - 1
		case *meta.OpFrame:
			if received < f.After {
				t.Errorf("the lookup needs record %d, but is sent after record %d", f.After, received)
			}
			return
		}
	}
	t.Error("the lookup is not sent again")
}
