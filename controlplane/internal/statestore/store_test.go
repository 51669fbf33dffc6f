package statestore

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"testing"

	"agentdrive/internal/errs"
)

func TestStreamIsCompleteOrAbsent(t *testing.T) {
	s, ctx := Store{newCatalog(t)}, t.Context()
	var got []byte
	read := func(r io.Reader) (err error) { got, err = io.ReadAll(r); return err }
	large := make([]byte, 8<<20+1)
	rand.Read(large[:3<<20])
	for _, want := range [][]byte{large, nil, []byte("x")} {
		size, err := s.Write(ctx, "a-1", func(w io.Writer) error { _, err := w.Write(want); return err })
		must(t, err)
		must(t, s.Read(ctx, "a-1", read))
		if !bytes.Equal(got, want) || size > 4<<20 {
			t.Errorf("wrote %d bytes as %d, and read %d", len(want), size, len(got))
		}
	}
	must(t, s.Delete(ctx, "a-1"))
	if _, err := s.Write(ctx, "b", func(io.Writer) error { return io.ErrClosedPipe }); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("a failed write returned %v", err)
	}
	for _, owner := range []string{"a-1", "b"} {
		if err := s.Read(ctx, owner, read); !errs.Is(err, errs.NotExist) {
			t.Errorf("reading %s returned %v", owner, err)
		}
		must(t, s.Delete(ctx, owner))
	}
}
