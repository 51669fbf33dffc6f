package server

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/state"
)

// claims allows all of a drive; change narrows or spoils it.
func (w *world) claims(d meta.DriveInfo, change func(*capability.Claims)) capability.Claims {
	k := capability.Claims{Drive: d.ID, Group: d.Group, Path: "/", Mode: meta.ReadWrite, Issued: w.clock.Now().UnixNano()}
	if change != nil {
		change(&k)
	}
	return k
}

// knock opens a session and returns the server's answer.
func (w *world) knock(d meta.DriveInfo, c meta.Capability) (*session, meta.Frame) {
	w.t.Helper()
	s, err := w.mc.OpenStream(w.ctx, testCluster, d.Group, "")
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(s.Close)
	w.lastID++
	se := &session{w: w, s: s, drive: d.ID}
	se.send(&meta.Open{Nonce: [16]byte{w.lastID}, Capability: c, CreatePath: c.Mode != meta.ReadOnly})
	frames, err := s.Recv()
	if err != nil {
		w.t.Fatal(err)
	}
	se.welcome, _ = frames[0].(*meta.Welcome)
	return se, frames[0]
}

// mustOpen opens a session with a token of these claims.
func (w *world) mustOpen(d meta.DriveInfo, path string, k capability.Claims) *session {
	w.t.Helper()
	se, f := w.knock(d, meta.Capability{Drive: d.ID, Path: path, Token: w.signed(testKey, k)})
	if se.welcome == nil {
		w.t.Fatalf("%+v", f)
	}
	return se
}

func (w *world) signed(key *trust.Key, k capability.Claims) []byte {
	w.t.Helper()
	token, err := capability.Sign(key, k)
	if err != nil {
		w.t.Fatal(err)
	}
	return []byte(token)
}

// try executes an operation and returns its error.
func (se *session) try(op meta.Op) error {
	se.w.t.Helper()
	se.lastOp++
	se.send(&meta.OpFrame{ID: se.lastOp, Op: op})
	_, err := recv[*meta.Reply](se).Outcome.Unpack()
	return err
}

// ended waits until the server has ended the session.
func (se *session) ended() {
	se.w.t.Helper()
	for {
		frames, err := se.s.Recv()
		if err == io.EOF || errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			se.w.t.Fatal(err)
		}
		if _, ok := frames[0].(*meta.Evicted); ok {
			return
		}
	}
}

// A token opens what it says, and nothing else.
func TestTokensAreCheckedOnOpen(t *testing.T) {
	w := newWorld(t)
	d, other := w.drive("demo"), w.drive("other")
	whole := w.signed(testKey, w.claims(d, nil))
	alpha := w.signed(testKey, w.claims(d, func(k *capability.Claims) { k.Path = "/alpha" }))
	reader := w.signed(testKey, w.claims(d, func(k *capability.Claims) { k.Mode = meta.ReadOnly }))
	appender := w.signed(testKey, w.claims(d, func(k *capability.Claims) { k.Mode = meta.AppendOnly }))
	expired := w.signed(testKey, w.claims(d, func(k *capability.Claims) { k.Expires = w.clock.Now().Unix() - 1 }))
	for _, tt := range []struct {
		name string
		capa meta.Capability
		good bool
	}{
		{"whole drive", meta.Capability{Drive: d.ID, Path: "/", Token: whole}, true},
		{"a part of it", meta.Capability{Drive: d.ID, Path: "/alpha", Token: whole}, true},
		{"subtree", meta.Capability{Drive: d.ID, Path: "/alpha", Token: alpha}, true},
		{"below the subtree", meta.Capability{Drive: d.ID, Path: "/alpha/x", Token: alpha}, true},
		{"reading", meta.Capability{Drive: d.ID, Path: "/", Mode: meta.ReadOnly, Token: reader}, true},
		{"appending", meta.Capability{Drive: d.ID, Path: "/", Mode: meta.AppendOnly, Token: appender}, true},
		{"reading with a token to append", meta.Capability{Drive: d.ID, Path: "/", Mode: meta.ReadOnly, Token: appender}, true},
		{"writing with a token to append", meta.Capability{Drive: d.ID, Path: "/", Token: appender}, false},
		{"appending with a token to read", meta.Capability{Drive: d.ID, Path: "/", Mode: meta.AppendOnly, Token: reader}, false},
		{"no token", meta.Capability{Drive: d.ID, Path: "/"}, false},
		{"facts without a token", meta.Capability{Drive: d.ID, Path: "/", Facts: meta.TokenFacts{ID: meta.TokenID{1}}}, false},
		{"another drive", meta.Capability{Drive: other.ID, Path: "/", Token: whole}, false},
		{"above the subtree", meta.Capability{Drive: d.ID, Path: "/", Token: alpha}, false},
		{"beside the subtree", meta.Capability{Drive: d.ID, Path: "/alphabet", Token: alpha}, false},
		{"out by dots", meta.Capability{Drive: d.ID, Path: "/alpha/../beta", Token: alpha}, false},
		{"writing with a token to read", meta.Capability{Drive: d.ID, Path: "/", Token: reader}, false},
		{"expired", meta.Capability{Drive: d.ID, Path: "/", Token: expired}, false},
		{"signed by somebody else", meta.Capability{Drive: d.ID, Path: "/", Token: w.signed(trust.New(), w.claims(d, nil))}, false},
		{"changed", meta.Capability{Drive: d.ID, Path: "/", Token: append(whole[:len(whole)-1:len(whole)-1], 'A'+whole[len(whole)-1]%2)}, false},
	} {
		_, f := w.knock(d, tt.capa)
		if e, refused := f.(*meta.Evicted); refused == tt.good || refused && e.Err.Kind != errs.Refused {
			t.Errorf("%s: %+v", tt.name, f)
		}
	}
}

// A session reaches its subtree only, whatever numbers it names; what is moved
// out is out of reach at once.
func TestNumbersOutside(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	all := w.open(d)
	dir := func(parent meta.Ino, name string) meta.Ino {
		return all.do(&meta.Make{Parent: parent, Name: name, Mode: meta.ModeDir | 0o755}).(*meta.EntryResult).Attr.Ino
	}
	root := all.welcome.Root.Ino
	secret, alpha, beta := all.file("secret"), dir(root, "alpha"), dir(root, "beta")
	in := w.mustOpen(d, "/alpha", w.claims(d, func(k *capability.Claims) { k.Path = "/alpha" }))
	own := in.file("own")
	lock := meta.FileLock{Ino: secret, Kind: meta.LockExcl, End: meta.LockEOF}
	holder := w.openLeased(d)
	holder.op(1, &meta.Acquire{Wants: []meta.Grant{{Ino: secret, Kind: meta.LeaseWrite}, {Ino: beta, Kind: meta.LeaseWrite}}})
	if r := take[*meta.Reply](holder); len(r.Grants) != 2 || r.Grants[0].Kind != meta.LeaseWrite || r.Grants[1].Kind != meta.LeaseWrite {
		t.Fatalf("%+v", r)
	}
	for _, op := range []meta.Op{
		&meta.GetAttr{Ino: secret}, &meta.GetAttr{Ino: root}, &meta.Lookup{Parent: root, Name: "secret"}, &meta.ReadDir{Dir: root, Limit: 9},
		&meta.ReadMap{Ino: secret, Len: 1}, &meta.ListXattr{Ino: secret}, &meta.GetXattr{Ino: secret, Name: "user.x"}, &meta.Readlink{Ino: secret},
		&meta.SetLock{Lock: lock}, &meta.GetLock{Lock: lock},
		&meta.Make{Parent: beta, Name: "x", Mode: meta.ModeRegular}, &meta.Unlink{Parent: root, Name: "secret"}, &meta.Rmdir{Parent: root, Name: "beta"},
		&meta.Link{Ino: secret, Parent: alpha, Name: "mine"}, &meta.Link{Ino: own, Parent: beta, Name: "gift"},
		&meta.Rename{OldParent: root, OldName: "secret", NewParent: alpha, NewName: "mine"},
		&meta.Rename{OldParent: alpha, OldName: "own", NewParent: beta, NewName: "gift"},
		&meta.SetAttr{Ino: secret, Set: meta.SetMode, Mode: 0o777}, &meta.SetXattr{Ino: secret, Name: "user.x", Value: []byte("x")},
		&meta.RemoveXattr{Ino: secret, Name: "user.x"},
		&meta.Write{Ino: secret, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}},
	} {
		if err := in.try(op); !errs.Is(err, errs.Access) {
			t.Errorf("%T %+v: %v, want access denied", op, op, err)
		}
		holder.undisturbed(fmt.Sprintf("%T", op))
	}
	in.do(&meta.Acquire{Wants: []meta.Grant{{Ino: secret, Kind: meta.LeaseWrite}}})
	holder.undisturbed("Acquire")
	holder.send(&meta.Close{})
	sub := in.do(&meta.Make{Parent: alpha, Name: "sub", Mode: meta.ModeDir | 0o755}).(*meta.EntryResult).Attr.Ino
	deep := in.do(&meta.Make{Parent: sub, Name: "deep", Mode: meta.ModeRegular | 0o644}).(*meta.EntryResult).Attr.Ino
	for _, step := range []struct {
		move *meta.Rename
		want errs.Kind
	}{
		{&meta.Rename{OldParent: alpha, OldName: "sub", NewParent: beta, NewName: "sub"}, errs.Access},
		{&meta.Rename{OldParent: beta, OldName: "sub", NewParent: alpha, NewName: "sub"}, errs.Other},
	} {
		all.do(step.move)
		if err := in.try(&meta.GetAttr{Ino: deep}); errs.KindOf(err) != step.want {
			t.Errorf("after %+v: %v", step.move, err)
		}
	}
	// What is open goes on without a name, as far as it was in reach.
	all.do(&meta.Unlink{Parent: sub, Name: "deep"})
	all.do(&meta.Rmdir{Parent: alpha, Name: "sub"})
	if err := in.try(&meta.GetAttr{Ino: deep}); err != nil {
		t.Errorf("an open file that lost its name: %v", err)
	}
	all.do(&meta.Unlink{Parent: root, Name: "secret"})
	if !errs.Is(in.try(&meta.GetAttr{Ino: secret}), errs.Access) {
		t.Error("a file outside is in reach when it has lost its name")
	}
}

// A client with a token to append that keeps no rule: what exists stays as it is.
func TestAppendOnlyLiar(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	all := w.open(d)
	f, id := all.file("f"), chunk.BlockID{1}
	nb := all.publish(f, id, 1, 2) // server 3 lacks it
	w.pass(w.maintainer)           // learns of the chunk servers
	liar, frame := w.knock(d, meta.Capability{Drive: d.ID, Path: "/", Mode: meta.AppendOnly,
		Token: w.signed(testKey, w.claims(d, func(k *capability.Claims) { k.Mode = meta.AppendOnly }))})
	if liar.welcome == nil {
		t.Fatalf("%+v", frame)
	}
	byte1 := []meta.Extent{{Off: uint64(nb.Len) - 1, Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}
	for _, op := range []meta.Op{
		&meta.Write{Ino: f, Extents: byte1}, &meta.SetAttr{Ino: f, Set: meta.SetSize}, &meta.Unlink{Parent: meta.RootIno, Name: "f"},
	} {
		if err := liar.try(op); !errs.Is(err, errs.Permission) || errs.HintOf(err) == "" {
			t.Errorf("%T: %v", op, err)
		}
	}
	// Its grant for new blocks: not over one that exists, nor to delete it; and what
	// it stores under that id elsewhere does not become a copy of it.
	own := liar.welcome.Grant
	fake := chunk.Block{ID: id, Owner: own.Owner, Data: []byte("fake " + id.String() + "!")}
	fake.Sums = chunk.Sums(fake.Data)
	at := func(s chunk.ServerID) *chunkclient.Client {
		c, err := w.srv.chunks.Client(s)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	if err := at(1).Put(w.ctx, own, fake); !errs.Is(err, errs.Exist) {
		t.Errorf("put over a block: %v", err)
	}
	if err := at(1).Delete(w.ctx, own, []chunk.BlockID{id}); !errs.Is(err, errs.Refused) {
		t.Errorf("delete: %v", err)
	}
	if err := at(3).Put(w.ctx, own, fake); err != nil {
		t.Fatal(err)
	}
	liar.do(&meta.LateAck{Copies: []meta.BlockCopy{{ID: id, Server: 3}}})
	if m := all.do(&meta.ReadMap{Ino: f, Len: 9}).(*meta.MapResult); len(m.Blocks) != 1 || len(m.Blocks[0].Missing) != 1 {
		t.Errorf("the false report was accepted: %+v", m.Blocks)
	}
	w.passUntil("repair", func() bool {
		return len(all.do(&meta.ReadMap{Ino: f, Len: 9}).(*meta.MapResult).Blocks[0].Missing) == 0
	})
	if b, err := chunk.Get(w.ctx, at(3), all.welcome.Grant, id, 0, nb.Len); err != nil || string(b) != "block "+id.String() {
		t.Errorf("after the repair: %q, %v", b, err)
	}
	// A better token does not raise a session.
	liar.send(&meta.Renew{Seq: 1, Token: w.token(d)})
	recv[*meta.Renewed](liar)
	if err := liar.try(&meta.Write{Ino: f, Extents: byte1}); !errs.Is(err, errs.Permission) {
		t.Errorf("after a better token: %v", err)
	}
}

// The map of a file proves its blocks to the session that may read it.
func TestProofsOfBlocks(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	all := w.open(d)
	in := w.mustOpen(d, "/alpha", w.claims(d, func(k *capability.Claims) { k.Path = "/alpha" }))
	file := func(se *session, parent meta.Ino, id chunk.BlockID) meta.Ino {
		ino := all.do(&meta.Make{Parent: parent, Name: "f", Mode: meta.ModeRegular | 0o644}).(*meta.EntryResult).Attr.Ino
		all.publish(ino, id, 1, 2)
		return ino
	}
	inside, outside := chunk.BlockID{1}, chunk.BlockID{2}
	ino := file(all, in.welcome.Root.Ino, inside)
	file(all, all.welcome.Root.Ino, outside)
	w.pass(w.maintainer) // learns of the chunk servers
	m := in.do(&meta.ReadMap{Ino: ino, Len: 100}).(*meta.MapResult)
	g := in.welcome.Grant
	get := func(g chunk.Grant, id chunk.BlockID) error {
		c, err := w.srv.chunks.Client(1)
		if err != nil {
			t.Fatal(err)
		}
		_, err = chunk.Get(w.ctx, c, g, id, 0, 5)
		return err
	}
	if err := get(g, inside); !errs.Is(err, errs.Refused) {
		t.Errorf("without proof: %v", err)
	}
	g.Proof = m.Blocks[0].Proof
	if get(g, inside) != nil || !errs.Is(get(g, outside), errs.Refused) {
		t.Errorf("with proof: %v; of a block outside: %v", get(g, inside), get(g, outside))
	}
	if err := get(all.welcome.Grant, outside); err != nil {
		t.Errorf("whole drive: %v", err)
	}
}

// Sessions end with their tokens: by time, unless a fresh one came, and by
// revocation.
func TestEndOfTokens(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	until := func(s int64) func(*capability.Claims) {
		return func(k *capability.Claims) { k.Expires = w.clock.Now().Unix() + s }
	}
	short, renewed := w.mustOpen(d, "/", w.claims(d, until(5))), w.mustOpen(d, "/", w.claims(d, until(5)))
	renewed.send(&meta.Renew{Seq: 1, Token: w.signed(testKey, w.claims(d, until(1000)))})
	recv[*meta.Renewed](renewed)
	v, err := w.srv.replicas.get(1).group.View()
	if err != nil {
		t.Fatal(err)
	}
	s, err := state.FindSession(v, renewed.welcome.Session)
	v.Release()
	if err != nil || s.Token.Expires <= w.clock.Now().Unix()+100 {
		t.Fatalf("the renewal was answered before its token was committed: %+v, %v", s.Token, err)
	}
	sessions := func() int { return len(w.group().Sessions) }
	w.clock.Advance(6 * time.Second)
	w.passUntil("end of the session whose token expired", func() bool { return sessions() == 1 })
	short.ended()
	if err := renewed.try(&meta.GetAttr{Ino: meta.RootIno}); err != nil {
		t.Errorf("with a fresh token: %v", err)
	}
	labels := map[string]string{"box": "7"}
	boxed := w.claims(d, func(k *capability.Claims) { k.Labels = labels })
	se := w.mustOpen(d, "/", boxed)
	if n, err := w.mc.Revoke(w.ctx, d, meta.Tokens{Labels: labels}, 0); n != 1 || err != nil {
		t.Fatalf("%d sessions ended, %v", n, err)
	}
	se.ended()
	if _, f := w.knock(d, meta.Capability{Drive: d.ID, Path: "/", Token: w.signed(testKey, boxed)}); f.FrameKind() != meta.FrameEvicted {
		t.Errorf("a revoked token opens a session: %+v", f)
	}
	if _, err := w.mc.Revoke(w.ctx, d, meta.Tokens{}, 0); !errs.Is(err, errs.Invalid) {
		t.Errorf("revoke nothing: %v", err)
	}
}

// Who has no key administers nothing; a closed session cannot be taken up.
func TestStrangers(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	stranger, err := metaclient.New(metaclient.Config{Servers: []string{metaAddr}, Network: w.net.Host("stranger")})
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.Close()
	for _, call := range []string{
		meta.CallRegister, meta.CallDrives, meta.CallFindDrive, meta.CallCreate, meta.CallDelete, meta.CallInitDrive, meta.CallDropDrive,
		meta.CallServer, meta.CallGroup, meta.CallEndSession, meta.CallSetQuota, meta.CallRevoke,
	} {
		if err := stranger.At(w.ctx, metaAddr, call, &meta.Empty{}, &meta.Empty{}); !errs.Is(err, errs.Refused) ||
			!strings.Contains(errs.HintOf(err), "--key") {
			t.Errorf("%s: %v", call, err)
		}
	}
	if _, err := stranger.Map(w.ctx); err != nil {
		t.Errorf("the map, which mounts need: %v", err)
	}
	se := w.open(d)
	nonce := [16]byte{w.lastID}
	se.send(&meta.Close{})
	se.ended()
	again, err := stranger.OpenStream(w.ctx, testCluster, d.Group, "")
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
	late := &session{w: w, s: again}
	late.send(&meta.Resume{Session: se.welcome.Session, Epoch: se.welcome.Epoch, Nonce: nonce})
	recv[*meta.Evicted](late)
}

func (g *memGroup) guard() *guard {
	return &guard{id: 1, group: g, key: testKey, clusterID: testCluster, ctx: g.t.Context(), clock: g.clock, log: slog.New(slog.DiscardHandler)}
}

func TestCoreSeesNoToken(t *testing.T) {
	g := newMemGroup(t)
	token := func(id byte, drive meta.DriveID) []byte {
		return []byte(must(capability.Sign(testKey, capability.Claims{ID: meta.TokenID{id}, Drive: drive, Group: 1, Mode: meta.ReadWrite})))
	}
	st := new(clientStream)
	open := &meta.Open{Capability: meta.Capability{Drive: memDrive, Path: "/", Token: token(1, memDrive)}}
	if err := g.guard().admit(st, []meta.Frame{open}); err != nil || open.Capability.Token != nil || open.Capability.Facts.ID != (meta.TokenID{1}) {
		t.Fatalf("%+v, %v", open.Capability, err)
	}
	st.session.Store(uint64(g.session))
	for _, renew := range []*meta.Renew{{Token: token(2, memDrive)}, {Token: token(3, memDrive+1)}} { // the second is not taken
		err := g.guard().admit(st, []meta.Frame{renew})
		if kept := must(readBy(g.view, state.FindSession, g.session)).Token.ID; err != nil || renew.Token != nil || kept != (meta.TokenID{2}) {
			t.Errorf("the session has token %v, %v", kept, err)
		}
	}
}

func TestOnlyAConfirmedLeaderRefusesARetiredKey(t *testing.T) {
	g := newMemGroup(t)
	c := &meta.Capability{Drive: memDrive, Path: "/"}
	wantError(t, g.guard().checkCarried(c, meta.TokenFacts{ID: meta.TokenID{1}}), errs.Refused, "rotated")
	g.confirm = g.leadingError
	wantError(t, g.guard().checkCarried(c, meta.TokenFacts{ID: meta.TokenID{1}}), errs.Unavailable, "")
}
