package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"agentdrive/controlplane/guest/internal/terminal"
	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/internal/sdkenv"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

// TerminalMessage is a WebSocket message of /terminal/ws.
type TerminalMessage = remote.TerminalMessage

// TerminalExit is the format of the close reason when the shell has exited.
const TerminalExit = remote.TerminalExit

const (
	maxTerminalInput     = 1 << 20
	terminalWriteTimeout = time.Minute // so that a stuck client cannot stop the shell for others
)

func (h *Handler) terminalShell(q query) (*exec.Cmd, error) {
	name := cmp.Or(q.Get("shell"), os.Getenv("SHELL"), "bash")
	path, err := exec.LookPath(name)
	if err != nil && q.Get("shell") != "" {
		return nil, errs.E("terminal", errs.Invalid, fmt.Sprintf("the sandbox has no shell %.80q", name), nil)
	}
	if path == "" && h.cfg.Shell == "" {
		return nil, process.ErrNoShell
	}
	shell := h.user.Command(cmp.Or(path, h.cfg.Shell))
	shell.Dir, shell.Env = h.local(q.Get("workingDir")), append(sdkenv.Guard(shell.Env), "TERM=xterm-256color")
	if os.Getenv("LANG") == "" { // otherwise line editors treat each byte as a character
		shell.Env = append(shell.Env, "LANG=C.UTF-8")
	}
	if isDir(shell.Dir) != nil {
		return nil, errs.E("terminal", errs.NotDir, "the working directory "+shell.Dir+" is not a directory", nil)
	}
	return shell, nil
}

func (h *Handler) serveTerminal(c *call) error {
	q, cols, rows := query{c.r.URL.Query()}, 0, 0
	shell, err := h.terminalShell(q)
	if err != nil {
		return err
	}
	if err := errors.Join(q.number("cols", 80, &cols), q.number("rows", 24, &rows)); err != nil {
		return err
	}
	if max(cols, rows) > math.MaxUint16 {
		return errs.E("terminal", errs.Invalid, "cols and rows must be at most 65535", nil)
	}
	if !strings.EqualFold(c.r.Header.Get("Upgrade"), "websocket") {
		return errs.E("terminal", errs.Invalid, "this route needs a WebSocket client, such as `agentdrive sandbox connect`", nil)
	}
	client, err := h.terminals.Attach(cmp.Or(q.Get("sessionId"), "default"), shell, uint16(cols), uint16(rows))
	if err != nil {
		return err
	}
	defer client.Detach()
	// Any origin may connect: the gateway requires a token, which browsers never add by themselves.
	conn, err := websocket.Accept(c.w, c.r, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		return nil // Accept has responded
	}
	defer conn.CloseNow()
	conn.SetReadLimit(maxTerminalInput)
	ctx, cancel := context.WithCancel(c.r.Context())
	defer cancel()
	go func() {
		defer cancel()
		readTerminalInput(ctx, conn, client)
	}()
	writeTerminalOutput(ctx, conn, client)
	return nil
}

func readTerminalInput(ctx context.Context, conn *websocket.Conn, client *terminal.Client) {
	for {
		var m TerminalMessage
		if wsjson.Read(ctx, conn, &m) != nil {
			return
		}
		switch m.Type {
		case "input":
			_, _ = client.Write([]byte(m.Data)) // fails once the shell has exited, which the output reports
		case "resize":
			client.Resize(m.Cols, m.Rows)
		default:
			_ = wsjson.Write(ctx, conn, TerminalMessage{Type: "error", Data: fmt.Sprintf("unknown message type %.40q; use input or resize", m.Type)})
		}
	}
}

func writeTerminalOutput(ctx context.Context, conn *websocket.Conn, client *terminal.Client) {
	var partial []byte // the start of a character
	send := func(data []byte) error {
		if data, partial = whole(append(partial, data...)); len(data) == 0 {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, terminalWriteTimeout)
		defer cancel()
		return wsjson.Write(ctx, conn, TerminalMessage{Type: "output", Data: string(data)})
	}
	for {
		select {
		case data := <-client.Output:
			if send(data) != nil {
				return
			}
		case <-client.Ended():
			if len(client.Output) == 0 {
				_ = conn.Close(websocket.StatusNormalClosure, fmt.Sprintf(TerminalExit, client.ExitCode()))
				return
			}
		case <-ctx.Done():
			return
		}
	}
}
