package sandboxcmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/errs"
)

func (o *sandboxOptions) runSandboxConnect(ctx context.Context, a *cli.App, in *cli.Input) error {
	fd := int(os.Stdin.Fd())
	if a.JSON || !term.IsTerminal(fd) {
		return cli.Usage("sandbox connect needs a terminal and has no JSON output; use `agentdrive sandbox exec` in scripts")
	}
	c, err := cli.PlaneClient(ctx, in)
	if err != nil {
		return err
	}
	resized := make(chan os.Signal, 1)
	signal.Notify(resized, syscall.SIGWINCH)
	defer signal.Stop(resized)
	cols, rows, _ := term.GetSize(fd) // 0 if unknown
	session := cmp.Or(o.session, strings.ToLower(rand.Text()[:8]))
	t, err := c.OpenTerminal(ctx, in.Args[0], url.Values{
		"cols": {strconv.Itoa(cmp.Or(cols, 80))}, "rows": {strconv.Itoa(cmp.Or(rows, 24))},
		"sessionId": {session}, "workingDir": {o.dir}, "shell": {o.shell},
	})
	if err != nil {
		return err
	}
	saved, err := term.MakeRaw(fd)
	if err != nil {
		return errs.E("terminal", errs.IO, "", err)
	}
	defer term.Restore(fd, saved)
	go func() {
		for range resized {
			if cols, rows, err := term.GetSize(fd); err == nil {
				_ = t.Resize(ctx, cols, rows) // Run reports a lost connection
			}
		}
	}()
	code, err := t.Run(ctx, os.Stdin, a.Stdout)
	if err != nil {
		return errs.E("", errs.Other, "", err).WithHint("reconnect within 10 minutes with --session " + session)
	}
	if code != 0 {
		return cli.Exited(code)
	}
	return nil
}
