package server

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func untrusted(k *capability.Claims) { k.Labels = map[string]string{meta.LabelUntrusted: "true"} }

func TestUntrustedSessions(t *testing.T) {
	w := newWorld(t)
	d, h := w.drive("demo"), w.srv.replicas.get(1)
	claims := w.claims(d, untrusted)
	if err := h.guard.checkOpen(new(factsOf(&claims))); !errs.Is(err, errs.Unavailable) {
		t.Errorf("opening before all servers are known to be upgraded: %v", err)
	}
	if err := w.srv.upgrader.raise(w.ctx, h); err != nil {
		t.Fatal(err)
	}
	w.passUntil("slices", h.blocksConfined)
	se := w.mustOpen(d, "/", claims)

	if err := h.guard.retoken(se.welcome.Session, string(w.token(d))); !errs.Is(err, errs.Refused) {
		t.Errorf("changing to an unmarked token: %v", err)
	}
	if err := h.guard.retoken(se.welcome.Session, string(w.signed(testKey, claims))); err != nil {
		t.Error(err)
	}
	if se.welcome.Grant.Rights&chunk.ContentIDsOnly != 0 {
		t.Error("content ids are required at the newest cluster version")
	}

	// The label counts although the stream has proved the cluster's key.
	b := w.placed(chunk.BlockID{1}, 1, 2, 3)
	se.send(&meta.OpFrame{ID: 2, Op: publishing(meta.RootIno, b)})
	wantError(t, recv[*meta.Evicted](se).Err, errs.Invalid, "no chunk server has")
}

// An older leader does not compare copies.
func TestContentIDsBeforeVersion4(t *testing.T) {
	w := newWorld(t)
	old := &memGroup{t: t, clock: w.clock, store: kv.NewMem(), machine: state.NewMachine(1)}
	old.commit(&state.RaiseVersion{Version: meta.ClusterV3})
	g, salt := chunk.Grant{Owner: chunk.Owner{Drive: 1, Session: 1}, Rights: chunk.RightWrite | chunk.ContentIDsOnly}, [16]byte{1}
	old.guard().sign(&g, w.clock.Now().UnixNano(), false)
	id := chunk.ContentID(g.Owner, salt, []byte("one"))
	g.Proof = salt[:]
	if err := w.store(g, id, "one", 1); err != nil {
		t.Error(err)
	}
	for _, g.Proof = range [][]byte{salt[:], salt[1:], nil} {
		if err := w.store(g, id, "two", 2); !errs.Is(err, errs.Refused) {
			t.Errorf("a differing copy with salt %x: %v", g.Proof, err)
		}
	}
}
