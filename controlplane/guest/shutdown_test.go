package guest

import (
	"os"
	"testing"
)

func TestGraceOutlastsTheShell(t *testing.T) {
	dir := t.TempDir()
	h, err := NewHandler(Config{Dir: dir, Shell: "/bin/sh", Grace: patience})
	if err != nil {
		t.Fatal(err)
	}
	spec, err := h.spec(processRequest{Command: `(trap 'sleep 0.5; touch saved; exit' TERM; touch ready; while :; do sleep 0.01; done); true`})
	if err == nil {
		_, err = h.processes.Start(spec)
	}
	if err != nil {
		t.Fatal(err)
	}
	until(t, "the program is ready", func() bool { _, err := os.Stat(dir + "/ready"); return err == nil })
	h.Close(t.Context())
	if _, err := os.Stat(dir + "/saved"); err != nil {
		t.Error("the program was killed within its grace period:", err)
	}
}
