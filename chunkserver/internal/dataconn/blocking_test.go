package dataconn

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

func pair(t *testing.T) (a, b *blockingConn) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	convert := func(conn net.Conn, err error) *blockingConn {
		if err != nil {
			t.Fatal(err)
		}
		converted := toBlocking(conn).(*blockingConn)
		t.Cleanup(func() { converted.Close() })
		return converted
	}
	return convert(net.Dial("tcp", listener.Addr().String())), convert(listener.Accept())
}

func TestWriteLargerThanSocket(t *testing.T) {
	a, b := pair(t)
	want := make([]byte, 16<<20)
	rand.Read(want)
	go func() {
		defer a.Close()
		if n, err := a.writeBuffers(net.Buffers{want[:9], nil, want[9 : 7<<20], want[7<<20:]}); n != len(want) || err != nil {
			t.Errorf("wrote %d bytes: %v", n, err)
		}
	}()
	if got, err := io.ReadAll(b); err != nil || !bytes.Equal(got, want) {
		t.Errorf("read %d bytes that differ: %v", len(got), err)
	}
}

func TestDeadlines(t *testing.T) {
	a, _ := pair(t)
	a.SetDeadline(time.Now().Add(time.Millisecond))
	for _, call := range []func([]byte) (int, error){a.Read, a.Write} {
		if _, err := call(make([]byte, 64<<20)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("with a silent peer: %v", err)
		}
	}
}

func TestCloseEndsRead(t *testing.T) {
	a, _ := pair(t)
	time.AfterFunc(10*time.Millisecond, func() { a.Close() })
	for range 2 {
		if _, err := a.Read(make([]byte, 1)); err == nil {
			t.Error("read from a closed connection")
		}
	}
}
