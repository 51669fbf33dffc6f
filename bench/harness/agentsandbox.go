package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"agentdrive/bench/internal/platform"
	"agentdrive/fuseclient/nsmount"
)

const (
	agentDir = "/work"
	agentMiB = 4096
)

// agentSandbox is a sandbox whose commands run in agentDir.
type agentSandbox struct {
	ctx       context.Context
	client    platform.Client
	name, url string
}

// output runs a program through the sandbox's API.
func (s agentSandbox) output(args ...string) ([]byte, error) {
	line := "cd " + agentDir + " && exec"
	for _, arg := range args {
		line += " '" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
	}
	out, err := s.client.Output(s.ctx, s.url, line)
	if err != nil {
		return nil, fmt.Errorf("%s in %s: %w", strings.Join(args, " "), s.name, err)
	}
	return []byte(out), nil
}

// shell returns a step that runs a script.
func (s agentSandbox) shell(script string) func() error {
	return func() error {
		_, err := s.output("sh", "-ec", script)
		return err
	}
}

// attach shows a directory of the host at agentDir. The host's root owns what the sandbox's root owns there.
func (s agentSandbox) attach(dir string) error {
	pid, err := s.process()
	if err != nil {
		return err
	}
	space, err := nsmount.Open(pid, nsmount.Inside{})
	if err != nil {
		return err
	}
	defer space.Close()
	tree, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(tree)
	attributes := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(space.Users()), Propagation: unix.MS_PRIVATE}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attributes); err != nil {
		return os.NewSyscallError("mount_setattr", err)
	}
	return space.Attach(s.ctx, tree, nsmount.Place{Path: agentDir})
}

// process returns the host's ID of a process in the sandbox.
func (s agentSandbox) process() (int, error) {
	namespace, err := s.client.Output(s.ctx, s.url, "readlink /proc/self/ns/mnt")
	if err != nil {
		return 0, err
	}
	all, err := procfs.AllProcs()
	for _, p := range all {
		if link, err := os.Readlink(fmt.Sprint("/proc/", p.PID, "/ns/mnt")); err == nil && link == strings.TrimSpace(namespace) {
			return p.PID, nil
		}
	}
	return 0, errors.Join(err, fmt.Errorf("this host has no process of sandbox %s", s.name))
}
