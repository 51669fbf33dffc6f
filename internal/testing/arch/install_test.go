package arch

import (
	"os/exec"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

func TestInstallNamesPackagesWithoutApt(t *testing.T) {
	const onlyDnf = `command() { [ "$2" = dnf ]; }; . "$0" fusermount3 runc mmdebstrap mkfs.erofs`
	out, err := exec.Command("bash", "-c", onlyDnf, "../../../scripts/install").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "dnf install fuse3 runc erofs-utils") || !strings.Contains(string(out), "image pull") {
		t.Errorf("%v: %s", err, out)
	}
}

func TestInstallsTakeTurns(t *testing.T) {
	need.Programs(t, "flock")
	const twoAtOnce = `
install -D "$0" "$1/scripts/install" && cd "$1"
mmdebstrap() { mkdir "${@: -1}" && sleep 0.2; }
export -f mmdebstrap
scripts/install debian-12 &
scripts/install debian-12 && wait $!`
	out, err := exec.Command("bash", "-c", twoAtOnce, "../../../scripts/install", t.TempDir()).CombinedOutput()
	if err != nil || strings.Count(string(out), "installing Debian 12") != 1 {
		t.Errorf("%v: %s", err, out)
	}
}
