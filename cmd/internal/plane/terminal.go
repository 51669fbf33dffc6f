package plane

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

// Terminal is a connection to a shell in a sandbox.
type Terminal struct{ conn *websocket.Conn }

// OpenTerminal connects to /terminal/ws with the given query parameters.
func (c *Client) OpenTerminal(ctx context.Context, sandbox string, params url.Values) (*Terminal, error) {
	conn, res, err := c.dialSocket(ctx, c.sandbox(sandbox)+"/terminal/ws?"+params.Encode())
	switch {
	case err == nil:
		conn.SetReadLimit(1 << 20)
		return &Terminal{conn}, nil
	case res != nil && res.Body != nil:
		text, _ := io.ReadAll(res.Body) // the library has buffered it
		return nil, c.failureOf(res, text)
	case errs.Is(err, errs.Usage):
		return nil, err
	}
	return nil, errs.E("gateway", errs.Unavailable, "no response", err).WithHint(c.gatewayHint())
}

// Resize tells the shell the size of the window.
func (t *Terminal) Resize(ctx context.Context, cols, rows int) error {
	return wsjson.Write(ctx, t.conn, remote.TerminalMessage{Type: "resize", Cols: uint16(cols), Rows: uint16(rows)})
}

// Run copies input and output until the shell exits, and closes the connection.
// The end of input is sent as Ctrl-D.
func (t *Terminal) Run(ctx context.Context, input io.Reader, output io.Writer) (exitCode int, err error) {
	defer t.conn.CloseNow()
	go t.copyInput(ctx, bufio.NewReader(input)) // not waited for: a read of standard input cannot be interrupted
	for {
		var m remote.TerminalMessage
		if err := wsjson.Read(ctx, t.conn, &m); err != nil {
			closed, _ := errors.AsType[websocket.CloseError](err)
			if _, notExit := fmt.Sscanf(closed.Reason, remote.TerminalExit, &exitCode); notExit != nil {
				return 0, errs.E("terminal", errs.Unavailable, "disconnected", err)
			}
			return exitCode, nil
		}
		if _, err := io.WriteString(output, m.Data); err != nil {
			return 0, errs.E("terminal", errs.IO, "output", err)
		}
	}
}

// copyInput sends whole characters, because the messages are JSON text.
func (t *Terminal) copyInput(ctx context.Context, input *bufio.Reader) {
	var text strings.Builder
	for {
		r, _, err := input.ReadRune()
		if err != nil {
			r = '\x04'
		}
		text.WriteRune(r)
		if err == nil && input.Buffered() > 0 && text.Len() < 4096 {
			continue
		}
		if wsjson.Write(ctx, t.conn, remote.TerminalMessage{Type: "input", Data: text.String()}) != nil || err != nil {
			return
		}
		text.Reset()
	}
}
