// Package need lets a test declare what it needs of the host, and skips the test with
// a reason if that is missing. Permissions are probed by trying, because root in a
// container lacks most of them.
//
// Under the build tag long, a test fails instead: the targets that use the tag install
// what their tests need, and must not pass without running them.
package need

import (
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/testsize"
)

// Check ends the test if err, the result of probing for what, is not nil.
func Check(t testing.TB, what string, err error) {
	t.Helper()
	if err == nil {
		return
	}
	if testsize.Long {
		t.Fatalf("needs %s: %v", what, err)
	}
	t.Skipf("needs %s: %v", what, err)
}

// Time marks a test that is too slow for `make test`, or that installs packages. In a unit
// test, call it from the test function itself, where scripts/test looks for it.
func Time(t testing.TB) {
	t.Helper()
	if !HasTime() {
		t.Skip("needs time: `make test-all` runs it, and so does `go test -run`")
	}
}

// HasTime reports whether this run includes slow tests. It does if tests are selected
// by a pattern, such as `-run .`, and under the build tag long.
func HasTime() bool {
	if !flag.Parsed() {
		flag.Parse()
	}
	given := func(name string) bool { return flag.Lookup(name).Value.String() != "" }
	return testsize.Long || given("test.run") || given("test.bench")
}

// Linux needs at least this kernel version. An older kernel never fails a run.
func Linux(t testing.TB, major, minor int) {
	t.Helper()
	if !HasLinux(t, major, minor) {
		t.Skipf("needs Linux %d.%d", major, minor) // scripts/test-report matches this text
	}
}

// HasLinux reports whether the kernel has at least this version.
func HasLinux(t testing.TB, major, minor int) bool {
	t.Helper()
	var host unix.Utsname
	if err := unix.Uname(&host); err != nil {
		t.Fatal(err)
	}
	var hostMajor, hostMinor int
	if _, err := fmt.Sscanf(unix.ByteSliceToString(host.Release[:]), "%d.%d", &hostMajor, &hostMinor); err != nil {
		t.Fatal(err)
	}
	return hostMajor > major || hostMajor == major && hostMinor >= minor
}

// Programs needs each program on PATH.
func Programs(t testing.TB, programs ...string) {
	t.Helper()
	for _, program := range programs {
		_, err := exec.LookPath(program)
		Check(t, "a program", err)
	}
}

// Commit needs a git clone that has the commit. A source archive has none, and a
// shallow clone has only HEAD.
func Commit(t testing.TB, commit string) {
	t.Helper()
	Programs(t, "git")
	Check(t, "a full git clone", run(exec.Command("git", "cat-file", "-e", commit+":go.mod")))
}

// FUSE needs to mount FUSE filesystems, directly or through fusermount3.
func FUSE(t testing.TB) {
	t.Helper()
	Check(t, "FUSE mounts", probeFUSE())
}

// Users needs to act as other users and to give files to them.
func Users(t testing.TB) {
	t.Helper()
	Check(t, "root, to act as other users", probeUsers())
}

// Admin needs to mount filesystems and to create mount and PID namespaces.
func Admin(t testing.TB) {
	t.Helper()
	Check(t, "root with CAP_SYS_ADMIN", probeAdmin())
}

// MountsAsRoot returns the reason why FUSE or Admin would skip a test, or nil.
func MountsAsRoot() error { return errors.Join(probeFUSE(), probeAdmin()) }

// Network needs to create and configure network namespaces.
func Network(t testing.TB) {
	t.Helper()
	Admin(t)
	Check(t, "network namespaces and CAP_NET_ADMIN", probeNetwork())
}

// Loop needs to mount loop devices.
func Loop(t testing.TB) {
	t.Helper()
	Admin(t)
	Check(t, "loop devices", probeLoop())
}

// Cgroups needs to create control groups.
func Cgroups(t testing.TB) {
	t.Helper()
	Admin(t)
	Check(t, "writable cgroups", probeCgroups())
}
