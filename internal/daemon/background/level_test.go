package background

import (
	"context"
	"encoding/json"
	"testing"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

func TestLevelOfAnOlderLauncher(t *testing.T) {
	socket := t.TempDir() + "/launcher.sock"
	if _, err := LauncherLevel(t.Context(), socket); !errs.Is(err, errs.Unavailable) {
		t.Errorf("without a launcher: %v", err)
	}
	older, err := ctl.Listen(socket, func(_ context.Context, op string, _ json.RawMessage) (any, error) {
		return nil, errs.E("launcher", errs.Unsupported, "control operation "+op, nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	defer older.Close()
	if level, err := LauncherLevel(t.Context(), socket); err != nil || level >= LevelKeylessVolumes {
		t.Errorf("level %d, %v", level, err)
	}
}
