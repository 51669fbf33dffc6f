package agent_test

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/controlplane/node/agent"
)

type countedThaws struct {
	*freezer
	thaws atomic.Int32
}

func (f *countedThaws) Thaw(id string) error {
	f.thaws.Add(1)
	return f.freezer.Thaw(id)
}

func TestSilentWebSocketAllowsStandby(t *testing.T) {
	f := &countedThaws{freezer: &freezer{host: &host{}}}
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/health" {
			fmt.Fprint(w, "{}")
		} else if conn, in, err := http.NewResponseController(w).Hijack(); err == nil {
			defer conn.Close()
			fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			_, _ = io.Copy(conn, in.Reader)
		}
	}))
	defer guest.Close()
	f.guest = guest.Listener.Addr().String()
	a := agent.New(f, f, f)
	a.UseStandby(time.Millisecond, slog.New(slog.DiscardHandler))
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { a.ServeSandbox("s", w, r) }))
	defer gateway.Close()
	conn, err := net.Dial("tcp", gateway.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	in := bufio.NewReader(conn)
	if res, err := http.ReadResponse(in, nil); err != nil || res.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(res, err)
	}
	a.AllowStandby("s")
	for range 3 {
		for deadline := time.Now().Add(time.Minute); !a.InStandby("s"); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("the silent connection keeps the sandbox awake")
			}
		}
		before := f.thaws.Load()
		fmt.Fprint(conn, "hello\n")
		if line, err := in.ReadString('\n'); line != "hello\n" || f.thaws.Load() == before {
			t.Fatalf("got %q, %v, after %d thaws", line, err, f.thaws.Load()-before)
		}
	}
}
