package server

import (
	"errors"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// guest is a session without the cluster's key, and with a file of its own.
type guest struct {
	*frames
	client *metaclient.Client
	nonce  [16]byte
	ino    meta.Ino
}

func (w *world) guest(d meta.DriveInfo, change func(*capability.Claims)) *guest {
	w.t.Helper()
	w.lastID++
	g := &guest{client: must(metaclient.New(metaclient.Config{Servers: []string{metaAddr}, Network: w.net.Host("guest")})), nonce: [16]byte{w.lastID}}
	w.t.Cleanup(func() { g.client.Close() })
	g.frames = &frames{session: &session{w: w, drive: d.ID}}
	g.connect(&meta.Open{Nonce: g.nonce, Leases: true, Capability: meta.Capability{Drive: d.ID, Path: "/", Token: w.signed(testKey, w.claims(d, change))}})
	g.ino = g.file(string('A' + rune(w.lastID)))
	g.send(&meta.Release{Leases: []meta.Grant{{Ino: meta.RootIno}}})
	// A Release has no reply. If another session's request overtook it, the server would send a Recall that nobody answers.
	g.undisturbed("after the release of the root")
	return g
}

func (g *guest) connect(hello meta.Frame) {
	g.s, g.got = must(g.client.OpenStream(g.w.ctx, testCluster, 1, "")), nil
	g.w.t.Cleanup(g.s.Close)
	g.send(hello)
	g.welcome = take[*meta.Welcome](g.frames)
}

// resume connects again, with operations that have no reply yet.
func (g *guest) resume(open ...meta.OpID) {
	g.connect(&meta.Resume{Session: g.welcome.Session, Epoch: g.welcome.Epoch, Nonce: g.nonce})
	g.send(&meta.Reclaim{Last: true, Open: open, Leases: []meta.Grant{{Ino: g.ino, Kind: meta.LeaseWrite}}})
}

// answer returns the error of the next Reply, LogAck or Evicted.
func (g *guest) answer() error {
	for {
		for i, f := range g.got {
			var err *errs.Error
			switch f := f.(type) {
			case *meta.Reply:
				err = f.Outcome.Err
			case *meta.LogAck:
				err = f.Err
			case *meta.Evicted:
				err = f.Err
			default:
				continue
			}
			g.got = g.got[i+1:]
			if err == nil {
				return nil
			}
			return err
		}
		var err error
		if g.got, err = g.s.Recv(); err != nil {
			return err
		}
	}
}

func (g *guest) lease() {
	g.do(&meta.Acquire{Wants: []meta.Grant{{Ino: g.ino, Kind: meta.LeaseWrite}}})
}

func (g *guest) log(seq uint64, op meta.Op) {
	g.send(&meta.Log{First: seq, Records: []meta.LogRecord{{Now: 1e18, Op: op}}})
}

// store stores data as a client does.
func (w *world) store(g chunk.Grant, id chunk.BlockID, data string, servers ...chunk.ServerID) (err error) {
	w.worker() // learns of the chunk servers
	for _, s := range servers {
		b := chunk.Block{ID: id, Owner: g.Owner, Data: []byte(data), Sums: chunk.Sums([]byte(data))}
		err = errors.Join(err, must(w.srv.chunks.Client(s)).Put(w.ctx, g, b))
	}
	return err
}

func (g *guest) store(id chunk.BlockID, data string, servers ...chunk.ServerID) {
	g.w.t.Helper()
	if err := g.w.store(g.welcome.Grant, id, data, servers...); err != nil {
		g.w.t.Fatal(err)
	}
}

// placed describes a block of three bytes.
func (w *world) placed(id chunk.BlockID, acked ...chunk.ServerID) meta.NewBlock {
	pg, epoch, members, err := w.worker().Map.Place(id)
	if err != nil {
		w.t.Fatal(err)
	}
	missing := slices.DeleteFunc(members, func(s chunk.ServerID) bool { return slices.Contains(acked, s) })
	return meta.NewBlock{ID: id, PG: pg, Epoch: epoch, Len: 3, Acked: acked, Missing: missing}
}

func publishing(ino meta.Ino, b meta.NewBlock) *meta.Write {
	write := naming(ino, b.ID, 0, b.Len)
	write.Blocks = []meta.NewBlock{b}
	return write
}

func (w *world) blockRecord(id chunk.BlockID) (rec tree.BlockRec) {
	return must(read(w.srv.replicas.get(1).view, func(v kv.View) (rec tree.BlockRec, err error) {
		rec, _, err = tree.Block(v, id)
		return rec, err
	}))
}

func (w *world) wantMissing(id chunk.BlockID, want ...chunk.ServerID) {
	w.t.Helper()
	if rec := w.blockRecord(id); rec.State != tree.BlockLive || !slices.Equal(rec.Missing, want) {
		w.t.Errorf("block %v has the record %+v, want it missing on %v", id, rec, want)
	}
}

// deleteFreed deletes a block to which nothing refers, and its record.
func (w *world) deleteFreed(id chunk.BlockID) {
	w.maintainer.FreeGrace = -time.Second
	w.passUntil("deletion", func() bool { return w.blockRecord(id).State == 0 })
}

func upgradedWorld(t *testing.T) (*world, meta.DriveInfo) {
	w := newWorld(t)
	d, h := w.drive("demo"), w.srv.replicas.get(1)
	if err := w.srv.upgrader.raise(w.ctx, h); err != nil {
		t.Fatal(err)
	}
	w.passUntil("slices", h.blocksConfined)
	return w, d
}

func TestFalseBlocksEndTheSession(t *testing.T) {
	w, d := upgradedWorld(t)
	other := w.open(d)
	const misplaced, absent = "does not belong", "no chunk server has"
	for i, tt := range []struct {
		name, want string
		spoil      func(*guest, *meta.NewBlock)
	}{
		{"missing on a stranger", misplaced, func(_ *guest, b *meta.NewBlock) { b.Missing = []chunk.ServerID{3, 9} }},
		{"stored on a stranger", misplaced, func(_ *guest, b *meta.NewBlock) { b.Acked = []chunk.ServerID{1, 9} }},
		{"a member left out", misplaced, func(_ *guest, b *meta.NewBlock) { b.Missing = nil }},
		{"a member twice", misplaced, func(_ *guest, b *meta.NewBlock) { b.Missing = []chunk.ServerID{2, 3} }},
		{"another group", misplaced, func(_ *guest, b *meta.NewBlock) { b.PG++ }},
		{"a future epoch", misplaced, func(_ *guest, b *meta.NewBlock) { b.Epoch++ }},
		{"no epoch", misplaced, func(_ *guest, b *meta.NewBlock) { b.Epoch = 0 }},
		{"never stored", absent, func(_ *guest, b *meta.NewBlock) { w.lose(b.ID, 1) }},
		{"another length", absent, func(_ *guest, b *meta.NewBlock) { b.Len++ }},
		{"another owner", absent, func(_ *guest, b *meta.NewBlock) {
			w.lose(b.ID, 1)
			_ = w.store(other.welcome.Grant, b.ID, "one", 1, 2)
		}},
		{"differing copies", "differ", func(g *guest, b *meta.NewBlock) { g.store(b.ID, "two", 2) }},
		{"a record of a write log", "write log", func(g *guest, b *meta.NewBlock) {
			*b = w.placed(state.NewWriteLog(&state.Session{Nonce: g.nonce}).ID.Block(1), 1)
			g.store(b.ID, "one", 1)
		}},
	} {
		for _, logged := range []byte{0, 1} {
			g, b := w.guest(d, nil), w.placed(chunk.BlockID{byte(i + 1), logged}, 1, 2)
			g.store(b.ID, "one", 1)
			tt.spoil(g, &b)
			if logged == 1 {
				g.lease()
				g.log(1, publishing(g.ino, b))
			} else {
				g.op(9, publishing(g.ino, b))
			}
			t.Log(tt.name, logged)
			wantError(t, g.answer(), errs.Invalid, tt.want)
			w.passUntil("end of the session", func() bool { return len(w.group().Sessions) == 1 })
			if rec := w.blockRecord(b.ID); rec.State != 0 {
				t.Errorf("it was published: %+v", rec)
			}
		}
	}
}

func TestUnconfirmedCopiesAreMissing(t *testing.T) {
	w, d := upgradedWorld(t)
	g := w.guest(d, untrusted)
	publish := func(id byte, stored []chunk.ServerID, acked ...chunk.ServerID) chunk.BlockID {
		b := w.placed(chunk.BlockID{id}, acked...)
		g.put(b.ID, stored...)
		b.Len = uint32(len("block " + b.ID.String()))
		g.write(g.ino, b)
		return b.ID
	}
	w.wantMissing(publish(1, []chunk.ServerID{1, 2, 3}, 1, 2, 3))
	w.wantMissing(publish(2, []chunk.ServerID{1, 2}, 1, 2, 3), 3)
	w.wantMissing(publish(3, []chunk.ServerID{1, 2, 3}, 1, 2), 3)
	w.wantMissing(publish(4, []chunk.ServerID{3}, 1, 2), 1, 2)
	w.register(3, "elsewhere") // a new epoch
	w.down(1, true)
	w.wantMissing(publish(5, []chunk.ServerID{1, 2, 3}, 1, 2, 3), 1)

	// The only copy cannot be reached, so the client keeps its session and tries again.
	b := w.placed(chunk.BlockID{6}, 1)
	g.put(b.ID, 1)
	b.Len = uint32(len("block " + b.ID.String()))
	g.op(99, publishing(g.ino, b))
	err := g.answer()
	wantError(t, err, errs.Unavailable, "")
	for w.down(1, false); errs.Is(err, errs.Unavailable); err = g.answer() {
		g.resume(99)
		g.op(99, publishing(g.ino, b))
	}
	w.wantMissing(b.ID, 2, 3)
}

func TestRenewalsOvertakeACheck(t *testing.T) {
	w, d := upgradedWorld(t)
	g, b := w.guest(d, nil), w.placed(chunk.BlockID{1}, 1)
	g.store(b.ID, "one", 1)
	w.net.Partition("m1", chunkHost(1))
	g.op(8, publishing(g.ino, b))
	g.op(9, &meta.GetAttr{Ino: g.ino})
	g.send(&meta.Renew{Seq: 1})
	take[*meta.Renewed](g.frames)
	if len(g.got) > 0 {
		t.Errorf("before the renewal came %+v", g.got)
	}
	w.net.HealAll()
	if err := errors.Join(g.answer(), g.answer()); err != nil {
		t.Error(err)
	}
}

func TestRepeatedWritesAreNotChecked(t *testing.T) {
	w, d := upgradedWorld(t)
	g, sent, logged := w.guest(d, nil), w.placed(chunk.BlockID{1}, 1, 2, 3), w.placed(chunk.BlockID{2}, 1, 2, 3)
	g.store(sent.ID, "one", 1, 2, 3)
	g.store(logged.ID, "two", 1, 2, 3)
	g.lease()
	send := func() {
		t.Helper()
		g.op(50, publishing(g.ino, sent))
		first := g.answer()
		g.log(1, publishing(g.ino, logged))
		if err := errors.Join(first, g.answer()); err != nil {
			t.Fatal(err)
		}
	}
	send()
	g.write(g.ino, logged) // as another file of a shared block
	g.free(g.ino, logged)
	w.deleteFreed(sent.ID)
	w.deleteFreed(logged.ID)
	g.resume(50)
	send()

	// A repetition publishes nothing, even if it makes the servers forget the recorded reply.
	g.resume(50)
	g.send(&meta.OpFrame{ID: 50, Acked: []meta.OpID{50}, Op: publishing(g.ino, sent)})
	if err := g.answer(); err == nil || w.blockRecord(sent.ID).State != 0 {
		t.Errorf("a deleted block was published again: %v", err)
	}
}

func TestDelayedWriteCannotReviveABlock(t *testing.T) {
	w, d := upgradedWorld(t)
	g, b := w.guest(d, nil), w.placed(chunk.BlockID{1}, 1, 2, 3)
	g.store(b.ID, "one", 1, 2, 3)
	limit := func(bandwidth uint64) {
		w.call(1, meta.CallSetLimits, &meta.LimitsCall{Group: 1, Drive: d.ID, MaxBandwidth: &bandwidth}, &meta.Empty{})
	}
	w.clock.Advance(2 * time.Second)
	limit(100)
	overwrite := &meta.Write{Ino: g.ino, Extents: []meta.Extent{{Len: 1000, Kind: meta.ExtentInline, Inline: make([]byte, 1000)}}}
	var message [][]byte
	for i, op := range []meta.Op{publishing(g.ino, b), overwrite, publishing(g.ino, b)} {
		message = append(message, meta.EncodeFrame(nil, &meta.OpFrame{ID: meta.OpID(10 + i), Op: op}))
	}
	if err := errors.Join(g.s.Send(message), g.answer(), g.answer()); err != nil {
		t.Fatal(err)
	}
	w.deleteFreed(b.ID)
	limit(0)
	if err := g.answer(); err == nil || w.blockRecord(b.ID).State != 0 {
		t.Errorf("a deleted block was published again: %v", err)
	}
}

// A mount's map may name a block that compaction has freed.
func TestIDOfADeletedBlockIsRefused(t *testing.T) {
	w, d := upgradedWorld(t)
	g, b := w.guest(d, nil), w.placed(chunk.BlockID{1}, 1, 2, 3)
	g.store(b.ID, "one", 1, 2, 3)
	g.write(g.ino, b)
	g.free(g.ino, b)
	w.deleteFreed(b.ID)
	g.store(b.ID, "two", 1, 2, 3)
	g.op(99, publishing(g.ino, b))
	wantError(t, g.answer(), errs.Invalid, "deleted")
}

func TestLateCopiesAreCompared(t *testing.T) {
	w, d := upgradedWorld(t)
	g, b := w.guest(d, untrusted), w.placed(chunk.BlockID{1}, 1)
	g.store(b.ID, "one", 1)
	g.write(g.ino, b)
	late := &meta.LateAck{Copies: []meta.BlockCopy{{ID: b.ID, Server: 2}, {ID: b.ID, Server: 3}, {ID: chunk.BlockID{9}, Server: 1}}}
	g.do(late)
	w.wantMissing(b.ID, 2, 3)
	g.store(b.ID, "one", 2)
	g.store(b.ID, "two", 3)
	g.do(late)
	w.wantMissing(b.ID, 3)
	w.passUntil("repair", func() bool { return len(w.blockRecord(b.ID).Missing) == 0 })
	if data, err := chunk.Get(w.ctx, w.stores[3], g.welcome.Grant, b.ID, 0, 3); string(data) != "one" {
		t.Errorf("after the repair: %q, %v", data, err)
	}
}

func TestUploadsOfUntrustedSessionsAreMetered(t *testing.T) {
	w, d := upgradedWorld(t)
	w.call(1, meta.CallSetLimits, &meta.LimitsCall{Group: 1, Drive: d.ID, MaxBandwidth: new(uint64(1 << 20))}, &meta.Empty{})
	g, trusted, h := w.guest(d, nil), w.open(d), w.srv.replicas.get(1)
	large := chunk.Info{Owner: g.welcome.Grant.Owner, Len: chunk.MaxBlock}
	h.gate.CountUploads(slices.Repeat([]chunk.Info{large}, 513), 1) // all that it may store
	var err error
	for uploads := maintenance.NewUnpublished(h.newEnv()); err == nil; err = uploads.Collect(w.ctx) {
		if err = w.store(g.welcome.Grant, chunk.BlockID{1}, "one", 1); err != nil {
			break
		}
	}
	wantError(t, err, errs.Again, "limit")
	if err := w.store(trusted.welcome.Grant, chunk.BlockID{2}, "two", 1); err != nil {
		t.Error(err)
	}
}

func TestEndedSessionStoresNoBlocks(t *testing.T) {
	w, d := upgradedWorld(t)
	g := w.guest(d, nil)
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: g.welcome.Session}, &meta.Empty{})
	var err error
	for deadline := time.Now().Add(time.Minute); err == nil; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the chunk server still takes the session's blocks")
		}
		err = w.store(g.welcome.Grant, chunk.BlockID{1}, "one", 1)
	}
	wantError(t, err, errs.Refused, "has ended")
}
