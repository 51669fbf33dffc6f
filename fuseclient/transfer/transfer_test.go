package transfer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

// changingSource runs change once the data has been read.
type changingSource struct {
	source
	change func() error
}

func (s changingSource) section(ctx context.Context, off, length uint64) io.ReadCloser {
	data, err := io.ReadAll(s.source.section(ctx, off, length))
	if err := errors.Join(err, s.change()); err != nil {
		panic(err)
	}
	return io.NopCloser(bytes.NewReader(data))
}

func TestSourceMayOnlyGrow(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	src, dst := filepath.Join(dir, "src"), filepath.Join(dir, "dst")
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	d, err := Local{}.openDir(ctx, dir)
	check(err)
	defer d.close()
	for way, put := range map[string]func(context.Context, *content) error{
		"unnamed": func(ctx context.Context, c *content) error { return d.putFile(ctx, c, true) },
		"named":   d.(*localDir).putNamed,
	} {
		for _, c := range []struct {
			change func() error
			err    error
			want   string
		}{
			{func() error { return os.Truncate(src, 1) }, errChanged, "old"},
			{func() error { return os.WriteFile(src, []byte("rewritten"), 0) }, errChanged, "old"},
			{func() error { return os.WriteFile(src, []byte("new and more"), 0) }, nil, "new"},
			{func() error { return nil }, nil, "new"},
		} {
			check(errors.Join(os.WriteFile(src, []byte("new"), 0o644), os.WriteFile(dst, []byte("old"), 0o644)))
			f, err := d.open(ctx, "src")
			check(err)
			e, err := f.stat(ctx)
			check(err)
			e.name = "dst"
			err = put(ctx, &content{entry: e, from: changingSource{f, c.change}, progress: new(Progress)})
			f.close()
			got, _ := os.ReadFile(dst)
			names, _ := os.ReadDir(dir)
			if !errors.Is(err, c.err) || string(got) != c.want || len(names) != 2 {
				t.Errorf("%s: %v, %q, %v; want %v, %q", way, err, got, names, c.err, c.want)
			}
		}
	}
}
