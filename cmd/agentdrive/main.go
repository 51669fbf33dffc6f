// Command agentdrive is Agent Drive: servers, mounts and admin commands in
// one binary. The commands, their flags and the exit codes are described in
// docs/reference/cli.md and by `agentdrive help`.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"strings"
	"syscall"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/obs"
)

// version is set by the build: -ldflags "-X main.version=...".
var version = "dev"

func main() { os.Exit(run()) }

func run() int {
	markFlusher()
	log.SetOutput(obs.LogWriter(os.Stderr)) // also that of slog.Default
	if info, ok := debug.ReadBuildInfo(); ok && version == "dev" && strings.HasPrefix(info.Main.Version, "v") {
		version = info.Main.Version // stamped by `go install` in a clone
	}
	// The first signal asks for an orderly end; a second one ends at once.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop)

	app := cli.App{
		Deps: deps(version), Stdout: os.Stdout, Stderr: os.Stderr,
		Env: os.Environ(), Terminal: term.IsTerminal(int(os.Stderr.Fd())),
	}
	// Reading a terminal would stop a background job, and nohup leaves an unreadable /dev/null.
	if info, err := os.Stdin.Stat(); err == nil && info.Mode()&os.ModeCharDevice == 0 {
		app.Stdin = os.Stdin
	}
	return app.RunAs(ctx, filepath.Base(os.Args[0]), os.Args[1:])
}
