//go:build linux

package cli

import (
	"strings"
	"testing"
	"time"
)

func TestImportAndRefreshShowProgress(t *testing.T) {
	for terminal, want := range map[bool]string{false: "listed 42 objects\n", true: eraseLine + "listed 42 objects"} {
		var screen strings.Builder
		run := &importRun{app: &App{Stderr: &screen, Terminal: terminal}, lastShown: time.Now().Add(-time.Minute)}
		run.showProgress(42)
		if screen.String() != want {
			t.Errorf("got %q, want %q", screen.String(), want)
		}
	}
}
