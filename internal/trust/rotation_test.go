package trust

import (
	"bytes"
	"strings"
	"testing"
)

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
	f.Add(string(New().Successor().Text()))
	f.Fuzz(func(t *testing.T, text string) {
		if k, ok := parse(text); ok {
			if again, ok := parse(string(k.Text())); !ok || !bytes.Equal(again.Text(), k.Text()) {
				t.Errorf("%q does not survive being written", text)
			}
		}
	})
}
