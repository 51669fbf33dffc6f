package server

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func untrusted(k *capability.Claims) { k.Labels = map[string]string{meta.LabelUntrusted: "true"} }

func TestUntrustedSessions(t *testing.T) {
	w := newWorld(t)
	d, h := w.drive("demo"), w.srv.replicas.get(1)
	claims := w.claims(d, untrusted)
	early := &meta.Open{Capability: meta.Capability{Facts: factsOf(&claims)}}
	if err := h.guard.checkUntrusted(w.ctx, []meta.Frame{early}); !errs.Is(err, errs.Unavailable) {
		t.Errorf("opening before all servers are known to be upgraded: %v", err)
	}
	if err := w.srv.upgrader.raise(w.ctx, h); err != nil {
		t.Fatal(err)
	}
	w.passUntil("slices", h.blocksConfined)
	se := w.mustOpen(d, "/", claims)
	ino := se.file("f")

	if err := h.guard.retoken(se.welcome.Session, string(w.token(d))); !errs.Is(err, errs.Refused) {
		t.Errorf("changing to an unmarked token: %v", err)
	}
	if err := h.guard.retoken(se.welcome.Session, string(w.signed(testKey, claims))); err != nil {
		t.Error(err)
	}

	g, salt := se.welcome.Grant, [16]byte{1}
	id := chunk.ContentID(g.Owner, salt, []byte("one"))
	put := func(server chunk.ServerID, proof []byte, data string) error {
		c, err := w.srv.chunks.Client(server)
		if err != nil {
			t.Fatal(err)
		}
		g.Proof = proof
		return c.Put(w.ctx, g, chunk.Block{ID: id, Owner: g.Owner, Data: []byte(data), Sums: chunk.Sums([]byte(data))})
	}
	if err := put(1, salt[:], "one"); err != nil {
		t.Error(err)
	}
	for _, proof := range [][]byte{salt[:], salt[1:], nil} {
		if err := put(2, proof, "two"); !errs.Is(err, errs.Refused) {
			t.Errorf("a differing copy with salt %x: %v", proof, err)
		}
	}

	good := se.publish(ino, chunk.BlockID{1}, 1, 2)
	se.do(&meta.LateAck{Copies: []meta.BlockCopy{{ID: good.ID, Server: 3}}})
	if r := w.group().Repair; r.Blocks != 1 {
		t.Errorf("repair list after a false LateAck: %+v", r)
	}
	for name, spoil := range map[string]func(*meta.NewBlock){
		"missing on a stranger": func(b *meta.NewBlock) { b.Missing = []chunk.ServerID{3, 9} },
		"stored on a stranger":  func(b *meta.NewBlock) { b.Acked = []chunk.ServerID{1, 9} },
		"a member left out":     func(b *meta.NewBlock) { b.Missing = nil },
		"a member twice":        func(b *meta.NewBlock) { b.Missing = []chunk.ServerID{2, 3} },
		"another group":         func(b *meta.NewBlock) { b.PG++ },
		"a future epoch":        func(b *meta.NewBlock) { b.Epoch++ },
		"no epoch":              func(b *meta.NewBlock) { b.Epoch = 0 },
	} {
		write := naming(ino, good.ID, 0, good.Len)
		write.Blocks = []meta.NewBlock{good}
		spoil(&write.Blocks[0])
		liar := w.mustOpen(d, "/", claims)
		liar.send(&meta.OpFrame{ID: 1, Op: write})
		if err := recv[*meta.Evicted](liar).Err; err.Kind != errs.Invalid {
			t.Errorf("%s: %v", name, err)
		}
	}
	w.register(3, "elsewhere")
	if next := se.publish(ino, chunk.BlockID{2}, 1, 2, 3); next.Epoch == good.Epoch {
		t.Error("the block was meant to have a new epoch")
	}
}
