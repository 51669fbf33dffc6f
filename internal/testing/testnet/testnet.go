// Package testnet runs a test binary in a private network namespace. Tests that
// start sandboxes, change firewall rules or listen on more than loopback use it,
// so that they can neither change the host's network nor send anything to it.
package testnet

import (
	"fmt"
	"os"
	"runtime"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// hostVariable holds the path of the namespace in which the test was started.
// It is set only inside the private namespace.
const hostVariable = "TESTNET_HOST_NETNS"

// Isolate executes the test binary again in a new network namespace that has
// only a loopback device, and returns there. Call it first in TestMain. It exits
// if the namespace cannot be created. Without root it does nothing: tests that
// need the namespace also need root.
func Isolate() {
	if os.Geteuid() != 0 || os.Getenv(hostVariable) != "" {
		return
	}
	fmt.Fprintln(os.Stderr, "cannot enter a private network namespace:", reexec())
	os.Exit(1)
}

// Isolated reports whether this process is in a namespace that Isolate has created.
func Isolated() bool {
	host, hostErr := os.Stat(os.Getenv(hostVariable))
	own, ownErr := os.Stat("/proc/self/ns/net")
	return hostErr == nil && ownErr == nil && !os.SameFile(host, own)
}

// reexec returns only on failure. A namespace belongs to a thread; exec makes
// that thread the whole process.
func reexec() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
		return err
	}
	return unix.Exec(self, os.Args, append(os.Environ(), fmt.Sprintf("%s=/proc/%d/ns/net", hostVariable, os.Getppid())))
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
