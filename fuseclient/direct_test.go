package fuseclient_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func TestDirect(t *testing.T) {
	need.Time(t)
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	store, ctx := c.addChunkServer(time.Now), c.ctx()
	writer, reader := c.open("a", "demo", "/sub"), c.open("b", "demo", "/")
	a, b := direct.New(writer, meta.Cred{}), direct.New(reader, meta.Cred{})
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	want := func(err error, kind errs.Kind) {
		t.Helper()
		if !errs.Is(err, kind) {
			t.Errorf("%v, want %v", err, kind)
		}
	}
	dir, err := a.MkdirAll(ctx, "/x//y/.", 0o755)
	check(err)
	_, err = a.MkdirAll(ctx, "x/y/dir", 0o755)
	check(err)
	_, err = a.Make(ctx, meta.Make{Parent: dir.Ino, Name: "up", Mode: meta.ModeSymlink | 0o777, Target: "/"})
	check(err)
	for path, kind := range map[string]errs.Kind{"..": errs.Invalid, "x/../x": errs.Invalid, "x/y/up/sub": errs.NotDir, "sub": errs.NotExist} {
		_, err := a.Resolve(ctx, path)
		want(err, kind)
	}

	put := func(name string, r io.Reader, existing direct.Existing) error {
		d, err := a.NewDraft(ctx, dir.Ino, 0o644)
		check(err)
		if _, err = direct.WriteFrom(ctx, d.File, 0, r); err == nil {
			_, err = d.Commit(ctx, dir.Ino, name, existing)
		}
		return err
	}
	data := make([]byte, 10<<20+7)
	rand.Read(data)
	check(put("f", strings.NewReader("old"), direct.Exclusive))
	check(put("f", bytes.NewReader(data), direct.Replace))
	want(put("f", strings.NewReader("new"), direct.Exclusive), errs.Exist)
	want(put("dir", strings.NewReader("new"), direct.Replace), errs.IsDir)
	if err := put("f", iotest.ErrReader(io.ErrUnexpectedEOF), direct.Replace); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a truncated source: %v", err)
	}
	store.fault.Store(errs.E("test", errs.NoSpace, "full", nil))
	want(put("f", bytes.NewReader(data[:1<<20]), direct.Replace), errs.NoSpace)
	store.fault.Store(nil)

	f, err := b.Resolve(ctx, "sub/x/y/f")
	check(err)
	for extra, wantErr := range []error{nil, io.ErrUnexpectedEOF} {
		var got bytes.Buffer
		r := direct.NewReader(ctx, b.Open(f.Ino), 5, f.Size-5+uint64(extra))
		if _, err := io.Copy(&got, r); err != wantErr || !bytes.Equal(got.Bytes(), data[5:]) {
			t.Errorf("read %d bytes: %v, want %v", got.Len(), err, wantErr)
		}
		check(r.Close())
	}

	const twoPages = 1100
	for i := range twoPages {
		_, err := a.EnsureDir(ctx, dir.Ino, fmt.Sprint(i), 0o755)
		check(err)
	}
	others := -twoPages
	for _, err := range a.Entries(ctx, dir.Ino) {
		check(err)
		others++
	}
	if others != 3 {
		t.Errorf("%d other entries, want dir, up and f", others)
	}
	a.Release()
	b.Release()
	if w, r := writer.Stats().Referenced, reader.Stats().Referenced; w+r != 0 {
		t.Errorf("%d and %d inodes are still held", w, r)
	}
}
