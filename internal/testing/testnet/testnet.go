// Package testnet runs a test binary in a private network namespace. Tests that
// start sandboxes, change firewall rules or listen on more than loopback use it,
// so that they can neither change the host's network nor send anything to it.
package testnet

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/need"
)

// hostVariable holds the path of the namespace in which the test was started.
// It is set only inside the private namespace.
const hostVariable = "TESTNET_HOST_NETNS"

// errNotIsolated says why this process has the host's network, or is nil.
var errNotIsolated = errors.New("TestMain has not called testnet.Isolate")

// Isolate executes the test binary again in a new network namespace that has
// only a loopback device, and returns there. Call it first in TestMain. If the host
// forbids that, it returns in the host's network, and tests that call Need do not run.
// It also calls IsolateMounts.
func Isolate() {
	errNotIsolated = nil
	if os.Getenv(hostVariable) == "" {
		errNotIsolated = reexec()
	}
}

// Need declares that a test must not run in the host's network.
func Need(t testing.TB) {
	t.Helper()
	need.Network(t)
	need.Check(t, "a private network namespace", errNotIsolated)
}

// reexec returns only on failure. A namespace belongs to a thread; exec makes
// that thread the whole process.
func reexec() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := IsolateMounts(); err != nil {
		return err
	}
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
		return err
	}
	return unix.Exec(self, os.Args, append(os.Environ(), "IGNORE_AGENTDRIVE_SETUP=1", fmt.Sprintf("%s=/proc/%d/ns/net", hostVariable, os.Getppid())))
}

// Installer returns a command line that runs args with the host's network. It is
// for package managers that download the dependencies of a test.
func Installer(args ...string) []string {
	host := os.Getenv(hostVariable)
	if host == "" {
		return args
	}
	return append([]string{"nsenter", "--net=" + host, "--"}, args...)
}
