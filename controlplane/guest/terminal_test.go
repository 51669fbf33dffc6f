package guest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"
)

type terminalClient struct {
	*websocket.Conn
	t   *testing.T
	ctx context.Context
}

func (s *sandbox) terminal(params string) terminalClient {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	s.t.Cleanup(cancel)
	conn, _, err := websocket.Dial(ctx, s.url+"/terminal/ws?shell=sh&"+params, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	conn.SetReadLimit(-1)
	s.t.Cleanup(func() { conn.CloseNow() })
	return terminalClient{conn, s.t, ctx}
}

func (c terminalClient) send(m TerminalMessage) {
	if err := wsjson.Write(c.ctx, c.Conn, m); err != nil {
		c.t.Fatal(err)
	}
}

// read returns the output up to want, or up to an error.
func (c terminalClient) read(want string) (string, error) {
	var all strings.Builder
	for want == "" || !strings.Contains(all.String(), want) {
		var m TerminalMessage
		if err := wsjson.Read(c.ctx, c.Conn, &m); err != nil {
			return all.String(), err
		}
		all.WriteString(m.Data)
	}
	return all.String(), nil
}

func (c terminalClient) expect(input, want string) {
	c.t.Helper()
	c.send(TerminalMessage{Type: "input", Data: input})
	if got, err := c.read(want); err != nil {
		c.t.Fatalf("%q: want %q, got %q, %v", input, want, got, err)
	}
}

func TestTerminal(t *testing.T) {
	// A background job starts with SIGINT ignored, and the shell would inherit that. The
	// program handles the signal, which resets it for children.
	_, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	defer stop()
	t.Setenv("LANG", "")
	s := newSandbox(t)
	s.file("sub/x", "")
	c := s.terminal("cols=100&rows=30&workingDir=sub&sessionId=a")
	c.expect("echo $(stty size) $PWD $LANG; KEPT=yes\n", "30 100 "+s.dir+"/sub C.UTF-8")
	c.send(TerminalMessage{Type: "resize", Cols: 50, Rows: 20})
	c.expect("stty size\n", "20 50")
	c.expect("sh -c 'echo a$((1+1)); exec sleep 600'\n", "a2")
	c.expect("\x03", "^C")
	c.expect("echo b$((1+1))\n", "b2")
	c.CloseNow()

	s.terminal("sessionId=b").expect("echo [$KEPT]\n", "[]")
	c = s.terminal("sessionId=a")
	c.expect("", "b2") // replayed
	c.expect("echo [$KEPT]\n", "[yes]")

	// A background job keeps the terminal open, and characters span reads.
	c.send(TerminalMessage{Type: "input", Data: "sleep 5 & yes \"$(printf '\\342\\202\\254')\" | head -n 50000; exit 7\n"})
	output, err := c.read("")
	closed, _ := errors.AsType[websocket.CloseError](err)
	if n := strings.Count(output, "€"); n != 50000 || closed.Reason != "exit code 7" {
		t.Errorf("%d characters, then %v", n, err)
	}
	s.terminal("sessionId=a").expect("echo [$KEPT]\n", "[]")
}

func TestTerminalRefusals(t *testing.T) {
	s := newSandbox(t)
	s.run([]step{
		{"GET", "/terminal/ws", "", 400, "WebSocket"},
		{"GET", "/terminal/ws?shell=typo", "", 400, "no shell"},
		{"GET", "/terminal/ws?workingDir=typo", "", 422, "not a directory"},
		{"GET", "/terminal/ws?cols=70000", "", 400, "at most"},
	})
	first := s.terminal("sessionId=0")
	for i := 1; i < 128; i++ {
		s.terminal(fmt.Sprint("sessionId=", i))
	}
	status := func() int {
		conn, res, _ := websocket.Dial(t.Context(), s.url+"/terminal/ws?shell=sh", nil)
		if conn != nil {
			conn.CloseNow()
		}
		return res.StatusCode
	}
	if got := status(); got != http.StatusUnprocessableEntity {
		t.Errorf("past the limit: %d", got)
	}
	first.CloseNow()
	until(t, "a detached session to make room", func() bool { return status() == http.StatusSwitchingProtocols })
}
