package archive

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"agentdrive/internal/errs"
)

var small = Limits{Bytes: 100, Entries: 4}

func tarOf(t *testing.T, entries ...tar.Header) *bytes.Buffer {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, h := range entries {
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
		w.Write(make([]byte, h.Size))
	}
	w.Close()
	return &out
}

func TestRefusedEntries(t *testing.T) {
	parent := t.TempDir()
	outside := filepath.Join(parent, "outside")
	if err := os.WriteFile(outside, []byte("kept"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		want    errs.Kind
		entries []tar.Header
	}{
		"parent":    {errs.Invalid, []tar.Header{{Name: "a/../../outside"}}},
		"absolute":  {errs.Invalid, []tar.Header{{Name: outside}}},
		"symlink":   {errs.Invalid, []tar.Header{{Name: "l", Typeflag: tar.TypeSymlink, Linkname: ".."}, {Name: "l/outside"}}},
		"hard link": {errs.Invalid, []tar.Header{{Name: "l", Typeflag: tar.TypeLink, Linkname: "../outside"}}},
		"device":    {errs.Invalid, []tar.Header{{Name: "d", Typeflag: tar.TypeChar}}},
		"bytes":     {errs.TooBig, []tar.Header{{Name: "a", Size: 60}, {Name: "b", Size: 41}}},
		"implied":   {errs.TooBig, []tar.Header{{Name: "a/b/c/d/e"}}},
	} {
		dir := filepath.Join(parent, name)
		os.Mkdir(dir, 0o700)
		if err := ExtractTar(t.Context(), dir, tarOf(t, c.entries...), small); !errs.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
		if text, _ := os.ReadFile(outside); string(text) != "kept" {
			t.Fatalf("%s changed a file outside", name)
		}
	}
}

func TestZip(t *testing.T) {
	var out bytes.Buffer
	w := zip.NewWriter(&out)
	if err := errors.Join(w.AddFS(fstest.MapFS{"bin/run": {Data: []byte("text"), Mode: fs.ModeSetuid | 0o750}}), w.Close()); err != nil {
		t.Fatal(err)
	}
	dir, in := t.TempDir(), bytes.NewReader(out.Bytes())
	if err := ExtractZip(t.Context(), dir, in, in.Size(), small); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(filepath.Join(dir, "bin/run")); err != nil || info.Mode() != 0o750 || info.Size() != 4 {
		t.Error(info, err)
	}
	for _, limits := range []Limits{{Bytes: 3, Entries: 9}, {Bytes: 9, Entries: 1}} {
		if err := ExtractZip(t.Context(), t.TempDir(), in, in.Size(), limits); !errs.Is(err, errs.TooBig) {
			t.Errorf("%v: %v", limits, err)
		}
	}
	if err := ExtractZip(t.Context(), t.TempDir(), in, in.Size()-9, small); !errs.Is(err, errs.Invalid) {
		t.Errorf("truncated: %v", err)
	}
}

// Holes take no room in the archive, and have a limit of their own.
func TestSparseFile(t *testing.T) {
	const size = 8 << 20
	path := filepath.Join(t.TempDir(), "file")
	if err := errors.Join(os.WriteFile(path, []byte("data"), 0o600), os.Truncate(path, size)); err != nil {
		t.Fatal(err)
	}
	info, _ := os.Lstat(path)
	var out bytes.Buffer
	w := NewWriter(&out)
	if err := errors.Join(w.Add(path, "file", info), w.Close()); err != nil || out.Len() > size/2 {
		t.Fatalf("an archive of %d bytes: %v", out.Len(), err)
	}
	for limits, fits := range map[Limits]bool{
		{Bytes: blockSize, Holes: size, Entries: 1}:     true,
		{Bytes: 1, Holes: size, Entries: 1}:             false,
		{Bytes: blockSize, Holes: size / 2, Entries: 1}: false,
	} {
		err := ExtractTar(t.Context(), t.TempDir(), bytes.NewReader(out.Bytes()), limits)
		if fits && err != nil || !fits && !errs.Is(err, errs.TooBig) {
			t.Errorf("%+v: %v", limits, err)
		}
	}
}

func TestAttributesDoNotFollowLinks(t *testing.T) {
	outside := t.TempDir()
	before, _ := os.Stat(outside)
	xattrs := map[string]string{xattrRecord + "user.a": "b"}
	lost, err := RestoreTar(t.Context(), t.TempDir(), tarOf(t,
		tar.Header{Name: "d/", PAXRecords: xattrs},
		tar.Header{Name: "d", Typeflag: tar.TypeSymlink, Linkname: outside, PAXRecords: xattrs}), small)
	if err != nil || lost != 1 { // a link cannot have user.*
		t.Fatal(lost, err)
	}
	after, _ := os.Stat(outside)
	records, _ := xattrRecords(outside)
	if after.Mode() != before.Mode() || !after.ModTime().Equal(before.ModTime()) || records[xattrRecord+"user.a"] != "" {
		t.Errorf("the link's target was changed: %v, %v", fs.FormatFileInfo(after), records)
	}
}
