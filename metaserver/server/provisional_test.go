package server

import (
	"errors"
	"slices"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// wantServed checks what each server gives a reader for a block of three bytes. "" is errs.NotExist.
func (w *world) wantServed(g chunk.Grant, id chunk.BlockID, want map[chunk.ServerID]string) {
	w.t.Helper()
	for server, want := range want {
		data, err := chunk.Get(w.ctx, must(w.srv.chunks.Client(server)), g, id, 0, 3)
		if string(data) != want || err != nil && !errs.Is(err, errs.NotExist) {
			w.t.Errorf("server %d serves %q, %v; want %q", server, data, err, want)
		}
	}
}

// inGroup2 returns the grant of a session like g in another Raft group.
func (g *guest) inGroup2() chunk.Grant {
	grant := g.welcome.Grant
	grant.Owner.Group = 2
	grant.Sign(testKey)
	return grant
}

func (w *world) submitMissing(x meta.BlockCopy) {
	must(w.srv.replicas.get(1).submit(w.ctx, &state.CopiesLost{Copies: []meta.BlockCopy{x}}))
}

func TestOnlyListedCopiesAreServed(t *testing.T) {
	w, d := upgradedWorld(t)
	writer, other, reader := w.guest(d, nil), w.guest(d, nil), w.open(d).welcome.Grant
	for i, tt := range []struct {
		name, data string
		grant      chunk.Grant
		early      bool // before the block is published
	}{
		{"its writer", "two", writer.welcome.Grant, false},
		{"its writer, early", "two", writer.welcome.Grant, true},
		{"another session", "two", other.welcome.Grant, false},
		{"another group", "two", other.inGroup2(), false},
		{"another group, with the same data", "one", other.inGroup2(), false},
	} {
		t.Log("the third copy is stored by", tt.name)
		b := w.placed(chunk.BlockID{byte(i + 1)}, 1, 2)
		writer.store(b.ID, "one", 1, 2)
		if !tt.early {
			writer.write(writer.ino, b)
		}
		if err := w.store(tt.grant, b.ID, tt.data, 3); err != nil {
			t.Fatal(err)
		}
		if tt.early {
			w.wantServed(writer.welcome.Grant, b.ID, map[chunk.ServerID]string{1: "one"})
			writer.write(writer.ino, b)
		}
		ofFsck := w.worker().Grant(chunk.RightRead)
		ofFsck.Owner.Group = 0
		ofFsck.Sign(testKey)
		for _, g := range []chunk.Grant{reader, w.worker().Grant(chunk.RightRead), ofFsck} {
			w.wantServed(g, b.ID, map[chunk.ServerID]string{1: "one", 2: "one", 3: ""})
		}
		w.passUntil("repair", func() bool { return len(w.blockRecord(b.ID).Missing) == 0 })
		w.wantServed(reader, b.ID, map[chunk.ServerID]string{3: "one"})
	}
}

func TestRestartedServerServesOnlyListedCopies(t *testing.T) {
	w, d := upgradedWorld(t)
	g, reader := w.guest(d, nil), w.open(d).welcome.Grant
	listed, unlisted := w.placed(chunk.BlockID{1}, 1, 2, 3), w.placed(chunk.BlockID{2}, 1, 2)
	for _, b := range []meta.NewBlock{listed, unlisted} {
		g.store(b.ID, "one", 1, 2, 3)
		g.write(g.ino, b)
	}
	restarted := must(chunkclient.Dial(chunkclient.Config{Addr: w.serveChunk(3, ":2"), Dial: w.net.Host("guest").Dial}))
	defer restarted.Close()
	if data, err := chunk.Get(w.ctx, restarted, reader, listed.ID, 0, 3); string(data) != "one" {
		t.Errorf("the listed copy: %q, %v", data, err)
	}
	_, err := chunk.Get(w.ctx, restarted, reader, unlisted.ID, 0, 3)
	wantError(t, err, errs.NotExist, "")
}

func TestLateCopyIsServedOnceConfirmed(t *testing.T) {
	w, d := upgradedWorld(t)
	g, reader, b := w.guest(d, nil), w.open(d).welcome.Grant, w.placed(chunk.BlockID{1}, 1, 2)
	g.store(b.ID, "one", 1, 2)
	g.write(g.ino, b)
	g.store(b.ID, "one", 3)
	w.wantServed(reader, b.ID, map[chunk.ServerID]string{3: ""})
	g.do(&meta.LateAck{Copies: []meta.BlockCopy{{ID: b.ID, Server: 3}}})
	w.down(1, true)
	w.down(2, true)
	w.wantServed(reader, b.ID, map[chunk.ServerID]string{3: "one"})
}

func TestListedCopyCannotBeReplaced(t *testing.T) {
	w, d := upgradedWorld(t)
	g, reader, b := w.guest(d, nil), w.open(d).welcome.Grant, w.placed(chunk.BlockID{1}, 1, 2, 3)
	g.store(b.ID, "one", 1, 2, 3)
	g.write(g.ino, b)
	w.wantServed(reader, b.ID, map[chunk.ServerID]string{2: "one", 3: "one"})
	w.lose(b.ID, 2)
	w.stores[3].Rot(b.ID, 1)
	wantError(t, w.store(g.welcome.Grant, b.ID, "two", 2), errs.Exist, "published")
	wantError(t, w.store(g.welcome.Grant, b.ID, "two", 3), errs.Exist, "published")

	// On the repair list, the place is open again, and the server forgets that it was listed.
	w.submitMissing(meta.BlockCopy{ID: b.ID, Server: 2})
	g.store(b.ID, "two", 2)
	w.wantServed(reader, b.ID, map[chunk.ServerID]string{2: ""})
}

func TestDisksThatArePutBackAreUsed(t *testing.T) {
	w, d := upgradedWorld(t)
	g, reader, b := w.guest(d, nil), w.open(d).welcome.Grant, w.placed(chunk.BlockID{1}, 1, 2)
	g.store(b.ID, "one", 1, 2)
	g.write(g.ino, b)
	w.submitMissing(meta.BlockCopy{ID: b.ID, Server: 1})
	w.submitMissing(meta.BlockCopy{ID: b.ID, Server: 2})
	wantError(t, w.store(g.welcome.Grant, b.ID, "two", 3), errs.Exist, "published")
	w.passUntil("repair", func() bool { return len(w.blockRecord(b.ID).Missing) == 0 })
	w.wantServed(reader, b.ID, map[chunk.ServerID]string{1: "one", 2: "one", 3: "one"})
}

func TestAuditIgnoresCopiesOfAnotherGroup(t *testing.T) {
	w, d := upgradedWorld(t)
	g, b := w.guest(d, nil), w.placed(chunk.BlockID{1}, 1, 2, 3)
	g.store(b.ID, "one", 1, 2, 3)
	g.write(g.ino, b)
	w.lose(b.ID, 3)
	if err := errors.Join(w.store(g.inGroup2(), b.ID, "two", 3), maintenance.NewAuditor(w.env(1).Env).Pass(w.ctx)); err != nil {
		t.Fatal(err)
	}
	w.wantMissing(b.ID, 3)
}

func TestUnpublishedProvisionalCopiesAreSwept(t *testing.T) {
	w, d := upgradedWorld(t)
	g, id := w.guest(d, nil), chunk.BlockID{1}
	g.store(id, "one", 1, 2, 3)
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: g.welcome.Session}, &meta.Empty{})
	w.passUntil("the sweep", func() bool { return w.has(id) == "" })
}

// Backups, and mounts with an older extent map, read blocks that have been freed or moved.
func TestFormerCopiesAreServedIfTheyWereListed(t *testing.T) {
	world, d := upgradedWorld(t)
	w := &moving{world: world}
	w.addRebalancer()
	g, reader := w.guest(d, nil), w.open(d).welcome.Grant
	for i := range 24 {
		b := w.placed(chunk.BlockID{7: byte(i + 1)}, 1, 2)
		g.store(b.ID, "one", 1, 2)
		write := publishing(g.ino, b)
		write.Extents[0].Off = uint64(3 * i)
		g.do(write)
		g.store(b.ID, "two", 3)
		w.blocks = append(w.blocks, b)
	}
	g.free(g.ino, w.blocks[0])
	g.do(&meta.LateAck{Copies: []meta.BlockCopy{{ID: w.blocks[0].ID, Server: 3}}})
	w.startChunk(4)
	for _, b := range w.blocks {
		g.store(b.ID, "two", 4)
	}
	w.balance()
	view, dropped := &w.worker().Map, map[chunk.ServerID]bool{}
	for i, b := range w.blocks {
		want, members := map[chunk.ServerID]string{1: "one", 2: "one", 3: "", 4: ""}, view.Members(b.PG, view.Epoch())
		if i > 0 && slices.Contains(members, 4) {
			want[4] = "one"
			dropped[10-members[0]-members[1]-members[2]] = true
		}
		w.wantServed(reader, b.ID, want)
	}
	if len(dropped) != 3 {
		t.Errorf("blocks have left only the servers %v", dropped)
	}
}

func TestColdBlocksCannotBeChanged(t *testing.T) {
	w := newCold(t)
	w.must(w.srv.upgrader.raise(w.ctx, w.srv.replicas.get(1)))
	w.set(fourTwo, "")
	w.settle()
	g, id, layout := w.guest(w.demo, nil), w.blocks[1].ID, w.record(1).Cold
	shard, server := layout.PieceID(id, 0), layout.Servers[0]
	g.store(id, "12345", server)
	w.loseShard(1, 0)
	wantError(t, w.store(g.welcome.Grant, shard, "12", server), errs.Exist, "published")
	w.submitMissing(meta.BlockCopy{ID: id, Server: server})
	g.store(shard, "12", server)
	w.wantReadable(server)
	w.wantReadable(layout.Servers[1])

	b := w.placed(shard, server)
	b.Len = 2
	g.op(9, publishing(g.ino, b))
	wantError(t, g.answer(), errs.Invalid, "shard")
	w.passUntil("repair", func() bool { return len(w.record(1).Missing) == 0 })
	w.wantReadable(server)

	w.guest(w.demo, nil).store(id, "12345", 1, 2, 3, 4, 5, 6)
	w.set(erasure.Scheme{}, "")
	w.balance()
	rec := w.record(1)
	if rec.Cold != nil {
		t.Fatal("the block has no plain copies")
	}
	for _, server := range w.worker().Map.Holders(rec.PG, rec.Epoch) {
		w.wantServed(w.se.welcome.Grant, id, map[chunk.ServerID]string{server: string(w.content[1][:3])})
	}
}
