package server

import (
	"testing"

	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func TestSessionsEndWithTheirKey(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	exchange := func(f meta.Frame) *session {
		s, err := w.mc.OpenStream(w.ctx, testCluster, 1, "")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		se := &session{w: w, s: s}
		se.send(f)
		return se
	}
	before := w.open(d).welcome
	rotated := testKey.Successor()
	w.srv.replicas.get(1).guard.key = rotated
	recv[*meta.Evicted](exchange(&meta.Resume{Session: before.Session, Epoch: before.Epoch, Nonce: [16]byte{w.lastID}}))

	token, err := capability.Sign(rotated, capability.Claims{Drive: d.ID, Group: d.Group})
	if err != nil {
		t.Fatal(err)
	}
	after := recv[*meta.Welcome](exchange(&meta.Open{Nonce: [16]byte{99}, Capability: meta.Capability{Drive: d.ID, Path: "/", Token: []byte(token)}}))
	recv[*meta.Welcome](exchange(&meta.Resume{Session: after.Session, Epoch: after.Epoch, Nonce: [16]byte{99}}))
}
