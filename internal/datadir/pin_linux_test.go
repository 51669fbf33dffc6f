package datadir

import (
	"os"
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

func newPin(t *testing.T) (*Pin, string) {
	dir := t.TempDir() + "/data"
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	p, err := NewPin(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p, dir
}

func TestPinKeepsItsDirectory(t *testing.T) {
	p, dir := newPin(t)
	if err := p.Check(); err != nil {
		t.Fatal(err)
	}
	for _, step := range []func() error{func() error { return os.Rename(dir, dir+".old") }, func() error { return os.Mkdir(dir, 0o700) }} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
		lost := make(chan error, 1)
		p.Watch(t.Context(), func(err error) { lost <- err })
		if err := <-lost; !strings.Contains(err.Error(), dir) {
			t.Errorf("the error does not name the directory: %v", err)
		}
	}
	if err := os.WriteFile(p.Stable+"/file", nil, 0o600); err != nil || has(dir, "file") || !has(dir+".old", "file") {
		t.Errorf("the file is not in the pinned directory: %v", err)
	}
}

func TestPinKeepsMessagesReadable(t *testing.T) {
	p, dir := newPin(t)
	err := p.Explain(errs.E("open", errs.Mismatch, p.Stable+"/a", nil).WithHint("empty " + p.Stable))
	if err.Error() != "open: "+dir+"/a" || errs.HintOf(err) != "empty "+dir || !errs.Is(err, errs.Mismatch) {
		t.Errorf("got %v (%v), with the hint %q", err, errs.KindOf(err), errs.HintOf(err))
	}
	var log strings.Builder
	line := p.Stable + "/a " + p.Stable + "0/a"
	if n, err := p.Log(&log).Write([]byte(line)); err != nil || n != len(line) || log.String() != dir+"/a "+p.Stable+"0/a" {
		t.Errorf("logged %q: %d, %v", log.String(), n, err)
	}
}
