package trust

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func parse(text string) (*Key, bool) {
	r, ok := parseRing(text)
	return keyOf(r), ok
}

func TestStagedRotation(t *testing.T) {
	keys := []*Key{New().Successor()}
	for range 6 {
		next, ok := parse(string(keys[len(keys)-1].NextStage().Text()))
		if !ok {
			t.Fatalf("stage %d cannot be read", len(keys))
		}
		keys = append(keys, next)
	}
	first, last, leaf := keys[0], keys[6], New().Public()
	for i, k := range keys[1:] {
		if before := keys[i]; !k.Checks("grant", nil, before.Code("grant", nil)) || !before.Checks("grant", nil, k.Code("grant", nil)) {
			t.Errorf("stages %d and %d do not understand each other", i, i+1)
		}
		if !bytes.Equal(k.LastingCode("proof", nil), first.Code("proof", nil)) || !bytes.Equal(k.StorageKey(), first.StorageKey()) {
			t.Errorf("stage %d has lost what must last", i+1)
		}
		if !Endorsed(first.Identities(), k.Endorse(leaf), leaf) || !k.Origin().Equal(first.Public()) {
			t.Errorf("the first identity does not recognize stage %d", i+1)
		}
	}
	for _, old := range []*Key{first, keys[3]} {
		replayed := append(last.Endorse(New().Public()), old.Endorse(leaf)...)
		if last.Checks("grant", nil, old.Code("grant", nil)) || Endorsed(last.Identities(), replayed, leaf) || !last.Replaces(old) {
			t.Error("a retired key is accepted")
		}
	}
	if next := keys[5].Successor(); next.Follows(first.Public()) || !next.Replaces(first) || !next.Replaces(keys[3]) || !next.Replaces(last) {
		t.Error("a successor must end all earlier keys")
	}
}

func TestKeyFollowsItsFile(t *testing.T) {
	name, first := filepath.Join(t.TempDir(), "key"), New()
	write := func(text []byte) {
		if err := os.WriteFile(name, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(first.Text())
	key, err := Load(name)
	if err != nil {
		t.Fatal(err)
	}
	rotated := first.NextStage().NextStage().NextStage()
	for _, c := range []struct {
		text []byte
		want *Key
	}{{New().Text(), first}, {first.Successor().Text(), first}, {rotated.Text()[:100], first}, {rotated.Text(), rotated}, {first.Text(), rotated}} {
		write(c.text)
		key.due.Store(0)
		if !bytes.Equal(key.Text(), c.want.Text()) {
			t.Errorf("with %q in its file, the key is %q", c.text, key.Text())
		}
	}
}

func TestSuccessor(t *testing.T) {
	first := New()
	second := first.Successor()
	text := string(second.Successor().Text())
	third, ok := parse("\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"))
	if !ok || !third.Replaces(first) || !third.Replaces(second) || second.Replaces(third) || third.Replaces(New()) {
		t.Fatalf("wrong succession in %q", text)
	}
	if !bytes.Equal(third.StorageKey(), first.Code("workload variables", nil)) {
		t.Error("stored secrets have become unreadable")
	}
	if third.Checks("grant", nil, first.Code("grant", nil)) || strings.Contains(text, string(first.Text()[:64])) {
		t.Error("the first secret has survived")
	}
	if _, ok := parse(text[:strings.Index(text, "storage")]); ok {
		t.Error("a truncated file was accepted")
	}
}

func FuzzParse(f *testing.F) {
	f.Add(string(New().Successor().NextStage().NextStage().Text()))
	f.Fuzz(func(t *testing.T, text string) {
		if k, ok := parse(text); ok {
			if again, ok := parse(string(k.Text())); !ok || !bytes.Equal(again.Text(), k.Text()) {
				t.Errorf("%q does not survive being written", text)
			}
		}
	})
}
