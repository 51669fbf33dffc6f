package guestfile

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func compress(t *testing.T, code string) string {
	var out strings.Builder
	w := gzip.NewWriter(&out)
	_, err := io.WriteString(w, code)
	must(t, err)
	must(t, w.Close())
	return out.String()
}

func writeAt(t *testing.T, name, content string, modified time.Time) {
	must(t, os.WriteFile(name, []byte(content), 0o755))
	must(t, os.Chtimes(name, modified, modified))
}

func TestPublish(t *testing.T) {
	program, built := filepath.Join(t.TempDir(), "agentdrive"), time.Unix(1000, 5)
	publish := func(code string) *os.File {
		t.Helper()
		name, err := Publish(program, compress(t, code))
		must(t, err)
		got, err := os.ReadFile(name)
		if found, ok := Find(program); err != nil || string(got) != code || found != name || !ok {
			t.Fatalf("%s has %q, want %q; Find gives %s, %v; %v", name, got, code, found, ok, err)
		}
		f, err := os.Open(name) // as a sandbox holds it
		must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	stat := func(f *os.File) os.FileInfo {
		info, err := f.Stat()
		must(t, err)
		return info
	}
	writeAt(t, program, "whole", built)
	if _, ok := Find(program); ok {
		t.Error("found a guest that was never published")
	}
	writeAt(t, program+Suffix+".new", "left by a crash", built)
	first := publish("one")
	if info := stat(first); info.Mode().Perm() != 0o755 || !os.SameFile(info, stat(publish("one"))) {
		t.Errorf("the guest has the mode %v, or was written again", info.Mode())
	}

	publish("two") // reproducible builds all have one modification time
	if kept, err := io.ReadAll(first); err != nil || string(kept) != "one" {
		t.Errorf("a running guest has become %q, %v", kept, err)
	}
	writeAt(t, program+Suffix, "t", built) // after a loss of power
	publish("two")

	writeAt(t, program, "another", built.Add(time.Second))
	if _, ok := Find(program); ok {
		t.Error("found the guest of the previous program")
	}
	cut := compress(t, "three")
	if _, err := Publish(program, cut[:len(cut)-1]); err == nil {
		t.Error("published a truncated guest")
	}
	if _, ok := Find(program); ok {
		t.Error("found a guest after a failure")
	}
	publish("three")
}
