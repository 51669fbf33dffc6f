// Command agentdrive is Agent Drive: servers, mounts and admin commands in
// one binary. The commands, their flags and the exit codes are described in
// docs/reference/cli.md and by `agentdrive help`.
package main

import (
	"cmp"
	"context"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/root"
	"agentdrive/cmd/internal/release"
	"agentdrive/internal/obs"
)

// version can be set by the build: -ldflags "-X main.version=...".
var version string

func main() {
	runIfGuest()
	os.Exit(run())
}

func run() int {
	markFlusher()
	log.SetOutput(obs.LogWriter(os.Stderr)) // also that of slog.Default
	// The first signal asks for an orderly end; a second one ends at once.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop)

	app := cli.App{
		Deps: deps(cmp.Or(version, release.Version())), Stdout: os.Stdout, Stderr: os.Stderr,
		Env: os.Environ(), Terminal: term.IsTerminal(int(os.Stderr.Fd())),
	}
	// Reading a terminal would stop a background job, and nohup leaves an unreadable /dev/null.
	if info, err := os.Stdin.Stat(); err == nil && info.Mode()&os.ModeCharDevice == 0 {
		app.Stdin = os.Stdin
	}
	return root.RunAs(ctx, &app, filepath.Base(os.Args[0]), os.Args[1:])
}
