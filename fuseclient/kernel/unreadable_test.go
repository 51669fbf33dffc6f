package kernel

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
)

// unreadableFS has files whose blocks cannot be read.
type unreadableFS struct {
	*memFS
	kind errs.Kind
}

func (f unreadableFS) ReadData(*Call, *core.FilePlan, []byte) (int, error) {
	return 0, errs.E("block.get", f.kind, "no copy", nil)
}

func TestUnreadableDataIsEIO(t *testing.T) {
	for _, kind := range []errs.Kind{errs.NotExist, errs.Refused, errs.Corrupt, errs.Invalid} {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		must(t, err)
		defer log.Close()
		fs := newMemFS()
		m := mount(t, unreadableFS{fs, kind}, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		must(t, os.WriteFile(m.Dir()+"/f", []byte("data"), 0o600))
		_, err = os.ReadFile(m.Dir() + "/f")
		wantErrno(t, "read", err, syscall.EIO)
		unmount(t, m, fs)
		if text, _ := os.ReadFile(log.Name()); !strings.Contains(string(text), "file data is unreadable") {
			t.Errorf("%v: log %q", kind, text)
		}
	}
}
