package state

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func facts(id byte, issued int64, labels ...string) meta.TokenFacts {
	t := meta.TokenFacts{ID: meta.TokenID{id}, Issued: issued}
	for i := 0; i < len(labels); i += 2 {
		if t.Labels == nil {
			t.Labels = map[string]string{}
		}
		t.Labels[labels[i]] = labels[i+1]
	}
	return t
}

// now is the time of the newest entry.
func (w *world) now() int64 { return w.skew + int64(w.index)*1e9 }

// A revocation refuses the tokens that it names and that were issued before.
func TestRevoke(t *testing.T) {
	w := newWorld(t, 1)
	w.session(1, meta.Capability{Path: "/"})
	now := w.now()
	nonce := byte(10)
	open := func(f meta.TokenFacts) meta.Outcome {
		nonce++
		return w.internal(&OpenSession{Open: meta.Open{Nonce: [16]byte{nonce}, Capability: meta.Capability{Drive: 1, Path: "/", Facts: f}}})
	}
	for _, f := range []meta.TokenFacts{facts(1, now), facts(2, now, "box", "a", "team", "x"), facts(3, now, "box", "b", "team", "x")} {
		if o := open(f); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	wantKind(t, w.internal(&Revoke{Drive: 1}), errs.Invalid)
	byID, byLabels := meta.Tokens{ID: meta.TokenID{1}}, meta.Tokens{Labels: map[string]string{"team": "x", "box": "a"}}
	for _, which := range []meta.Tokens{byID, byLabels} {
		if list, err := Bearers(w.db.View(), 1, &which); err != nil || len(list) != 1 {
			t.Errorf("%+v: sessions %v, %v", which, list, err)
		}
		if o := w.internal(&Revoke{Drive: 1, Tokens: which}); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	wantKind(t, open(facts(1, now)), errs.Refused)
	wantKind(t, open(facts(9, now, "box", "a", "team", "x", "more", "y")), errs.Refused)
	later := w.now() + 1
	for _, f := range []meta.TokenFacts{facts(4, now, "box", "b", "team", "x"), facts(5, now, "box", "a"), facts(6, later, "box", "a", "team", "x")} {
		if o := open(f); o.Err != nil {
			t.Errorf("%+v: %v", f, o.Err)
		}
	}
}

// Revocations are forgotten when nothing that they name can live any more, and
// not before, however often they were said.
func TestRevocationsEnd(t *testing.T) {
	w := newWorld(t, 1)
	w.session(1, meta.Capability{Path: "/"})
	count := func() (n int) {
		if err := scanRecords(w.db.View(), prefix(spaceRevoked), func(*revocation) bool { n++; return true }); err != nil {
			t.Fatal(err)
		}
		return n
	}
	revoke := func(id byte, until int64) {
		if o := w.internal(&Revoke{Drive: 1, Tokens: meta.Tokens{ID: meta.TokenID{id}}, Until: until}); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	sec := w.now() / 1e9
	revoke(1, sec+10)
	revoke(1, sec+1000)
	revoke(2, sec+10)
	if n := count(); n != 2 {
		t.Fatalf("%d revocations", n)
	}
	w.index += 100
	revoke(3, 0)
	if n := count(); n != 2 { // the first was said again for longer
		t.Errorf("%d revocations after the end of one", n)
	}
	w.index += 10000
	revoke(3, 0)
	if n := count(); n != 1 {
		t.Errorf("%d revocations after the end of two", n)
	}
}

// A session lives as long as the token that it had last.
func TestRetoken(t *testing.T) {
	w := newWorld(t, 1)
	end := w.now()/1e9 + 100
	s := w.session(1, meta.Capability{Path: "/", Facts: meta.TokenFacts{Expires: end}})
	outlived := func(at int64) int {
		list, err := Outlived(w.db.View(), at)
		if err != nil {
			t.Fatal(err)
		}
		return len(list)
	}
	if outlived(end-1) != 0 || outlived(end) != 1 {
		t.Error("a token does not end when it says")
	}
	if o := w.internal(&Retoken{Session: s.Session, Token: meta.TokenFacts{Expires: end + 10}}); o.Err != nil {
		t.Fatal(o.Err)
	}
	if outlived(end) != 0 || outlived(end+10) != 1 {
		t.Error("the fresh token does not count")
	}
	wantKind(t, w.internal(&Retoken{Session: 99}), errs.Expired)
}
