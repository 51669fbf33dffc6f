package oci

import (
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/need"
)

func TestImageStaysMountedBetweenSandboxes(t *testing.T) {
	need.Time(t)
	need.Loop(t)
	need.Programs(t, "mkfs.erofs")
	file := filepath.Join(t.TempDir(), "image")
	if out, err := exec.Command("mkfs.erofs", file, t.TempDir()).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	l, err := newLowers([]string{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	synctest.Test(t, func(t *testing.T) {
		// Once the file is gone, only the existing mount can serve a sandbox.
		for range 4 {
			if _, _, err := l.use("sandbox", "digest", file); err != nil {
				t.Fatal(err)
			}
			l.release("sandbox", slog.Default())
			os.Remove(file)
			time.Sleep(idleImageLife / 2)
		}
		time.Sleep(idleImageLife)
		if err := l.unmount("digest"); !errors.Is(err, unix.EINVAL) {
			t.Errorf("the unused image was still mounted: %v", err)
		}
	})
}
