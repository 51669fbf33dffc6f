package dataconn

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"agentdrive/internal/rpc"
)

const readBuffer = 16 << 10

func connect(t *testing.T, secured bool) (from, to *Conn) {
	a, b := pair(t)
	client, errClient := a.toPolled()
	server, errServer := b.toPolled()
	if errClient != nil || errServer != nil {
		t.Fatal(errClient, errServer)
	}
	if secured {
		web := httptest.NewTLSServer(nil) // for its certificate
		web.Close()
		client, server = tls.Client(&rpc.Socket{Conn: client}, &tls.Config{InsecureSkipVerify: true}), tls.Server(&rpc.Socket{Conn: server}, web.TLS)
		served := make(chan error)
		go func() { served <- server.(*tls.Conn).Handshake() }()
		if err := errors.Join(client.(*tls.Conn).Handshake(), <-served); err != nil {
			t.Fatal(err)
		}
	}
	from, to = New(client, readBuffer), New(server, readBuffer)
	t.Cleanup(func() {
		from.Close()
		to.Close()
	})
	return from, to
}

// A server answers requests together only if one read gives it all of them.
func TestSmallBuffersArriveInOneRead(t *testing.T) {
	const requests, size = 8, 120
	for _, secured := range []bool{false, true} {
		from, to := connect(t, secured)
		var batch net.Buffers
		for range requests {
			batch = append(batch, make([]byte, size))
		}
		if err := from.WriteBuffers(batch); err != nil {
			t.Fatal(err)
		}
		if _, err := to.In.Peek(1); err != nil || to.In.Buffered() != requests*size {
			t.Errorf("TLS %v: the first read has %d of %d requests: %v", secured, to.In.Buffered()/size, requests, err)
		}
	}
}

// The bytes are the same whether or not a connection is detached, also after a read has timed out.
func TestDetachAndAttach(t *testing.T) {
	for _, secured := range []bool{false, true} {
		from, to := connect(t, secured)
		transfer := func(size int) {
			want, got := make([]byte, size), make([]byte, size)
			rand.Read(want)
			sent := make(chan error)
			go func() { sent <- from.WriteBuffers(net.Buffers{want[:9], want[9:]}) }()
			_, err := io.ReadFull(to.In, got)
			if err = errors.Join(err, <-sent, to.SetDeadline(time.Now())); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("TLS %v: %d bytes differ: %v", secured, size, err)
			}
			if _, err := to.In.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) || to.SetDeadline(time.Time{}) != nil {
				t.Fatalf("TLS %v: reading nothing: %v", secured, err)
			}
		}
		for _, size := range []int{100, 3*gatherSize + 1} {
			transfer(size)
			if !from.Detach() || !to.Detach() {
				t.Fatalf("TLS %v: cannot detach", secured)
			}
			transfer(size)
			if err := errors.Join(from.Attach(), to.Attach()); err != nil || to.Detached() {
				t.Fatalf("TLS %v: cannot attach: %v", secured, err)
			}
		}
		from.Close()
		if _, err := to.In.Peek(1); err != io.EOF {
			t.Errorf("TLS %v: after Close: %v", secured, err)
		}
	}
}
