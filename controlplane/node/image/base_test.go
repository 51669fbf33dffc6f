package image

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"agentdrive/internal/errs"
)

// Who is not root is told so, not how some program failed.
func TestBuildBaseNeedsRoot(t *testing.T) {
	const dir = "AGENTDRIVE_TEST_DIR"
	if name := os.Getenv(dir); name != "" { // the second process
		s, err := Open(name)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = s.BuildBase(t.Context(), nil); !errs.Is(err, errs.Permission) {
			t.Error(err)
		}
		return
	}
	if os.Geteuid() != 0 {
		t.Setenv(dir, t.TempDir())
		TestBuildBaseNeedsRoot(t)
		return
	}
	store, err := os.MkdirTemp("", "agentdrive-test-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(store)
	const nobody = 65534
	if err := os.Chown(store, nobody, nobody); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestBuildBaseNeedsRoot$")
	cmd.Dir, cmd.Env = store, append(os.Environ(), dir+"="+store)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
