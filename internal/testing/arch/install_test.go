package arch

import (
	"os/exec"
	"strings"
	"testing"
)

func TestInstallNamesPackagesWithoutApt(t *testing.T) {
	const onlyDnf = `command() { [ "$2" = dnf ]; }; . "$0" fusermount3 runc mmdebstrap mkfs.erofs`
	out, err := exec.Command("bash", "-c", onlyDnf, "../../../scripts/install").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "dnf install fuse3 runc erofs-utils") || !strings.Contains(string(out), "image pull") {
		t.Errorf("%v: %s", err, out)
	}
}
