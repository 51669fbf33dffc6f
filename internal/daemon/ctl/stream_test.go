package ctl_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

func TestStream(t *testing.T) {
	path, ended := filepath.Join(t.TempDir(), "s.sock"), make(chan error, 1)
	serve(t, path, func(ctx context.Context, op string, _ json.RawMessage) (any, error) {
		s, _ := ctl.StreamOf(ctx)
		if op == "refuse" {
			return nil, errs.E("", errs.Busy, "not now", nil)
		}
		_, err := io.Copy(s, s)
		ended <- err
		return nil, err
	})
	exchange := func(op string, in io.Reader, out io.Writer) error {
		conn, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		return ctl.ExchangeStream(t.Context(), conn, path, op, nil, ctl.Stream{Reader: in, Writer: out})
	}
	for _, text := range []string{"", "{", strings.Repeat("0\r\n", 2<<20)} {
		var out bytes.Buffer
		if err := errors.Join(exchange("echo", strings.NewReader(text), &out), <-ended); err != nil || out.String() != text {
			t.Errorf("got %d of %d bytes, %v", out.Len(), len(text), err)
		}
	}
	if err := exchange("refuse", bytes.NewReader(make([]byte, 8<<20)), nil); !errs.Is(err, errs.Busy) {
		t.Errorf("a refusal gives %v", err)
	}
	broken := io.MultiReader(strings.NewReader("some"), iotest.ErrReader(io.ErrNoProgress))
	if err, seen := exchange("echo", broken, nil), <-ended; !errors.Is(err, io.ErrNoProgress) || seen == nil {
		t.Errorf("a failing source gives %v, and the handler sees %v", err, seen)
	}
}
