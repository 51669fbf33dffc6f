//go:build linux

package drivecmd

import (
	"strings"
	"testing"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/meter"
)

func TestImportAndRefreshShowProgress(t *testing.T) {
	for terminal, want := range map[bool]string{false: "listed 42 objects\n", true: meter.EraseLine + "listed 42 objects"} {
		var screen strings.Builder
		run := &importRun{app: &cli.App{Stderr: &screen, Terminal: terminal}, lastShown: time.Now().Add(-time.Minute)}
		run.showProgress(42)
		if screen.String() != want {
			t.Errorf("got %q, want %q", screen.String(), want)
		}
	}
}
