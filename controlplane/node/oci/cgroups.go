package oci

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/oom"
	"agentdrive/controlplane/node/internal/freezer"
	"agentdrive/internal/errs"
)

const (
	cgroupRoot   = "/sys/fs/cgroup"
	cgroupParent = "agentdrive" // holds a group for each sandbox, in every hierarchy
)

// limits are the controllers that bound a sandbox, with what lacks without them.
var limits = []struct{ controller, without string }{
	{"memory", "memory limit not enforced"},
	{"pids", "number of processes not limited"},
	{"cpu", "CPU shares not enforced"},
}

// hostCgroups tells which of the limits this host can set: version 2 lists its
// controllers, version 1 and hybrid hosts have a hierarchy for each.
func hostCgroups() (controllers, weaker []string, err error) {
	list, err := os.ReadFile(filepath.Join(cgroupRoot, "cgroup.controllers"))
	v2 := err == nil
	if !v2 {
		if _, err := os.Stat(filepath.Join(cgroupRoot, "devices")); err != nil {
			return nil, nil, errs.E("sandbox.open", errs.Unsupported, "no control groups in "+cgroupRoot, err).
				WithHint("mount cgroup2 there")
		}
	}
	for _, l := range limits {
		has := slices.Contains(strings.Fields(string(list)), l.controller)
		if !v2 {
			_, err := os.Stat(filepath.Join(cgroupRoot, l.controller, "cgroup.procs"))
			has = err == nil
		}
		if has {
			controllers = append(controllers, l.controller)
		} else {
			weaker = append(weaker, l.without+": no cgroup controller "+l.controller)
		}
	}
	return controllers, weaker, nil
}

// groups lists the directories of a control group in all hierarchies. A path is
// relative to the root of each.
func groups(path string) []string {
	found, err := filepath.Glob(filepath.Join(cgroupRoot, "*", path))
	if err != nil {
		return nil // not a pattern: ids hold no special characters
	}
	if own := filepath.Join(cgroupRoot, path); len(found) == 0 || exists(own) {
		found = append(found, own)
	}
	return slices.DeleteFunc(found, func(dir string) bool { return !exists(dir) })
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// emptyCgroups kills the processes in a sandbox's groups, and removes the groups.
func emptyCgroups(ctx context.Context, path string) error {
	for _, dir := range groups(path) {
		for {
			err := os.Remove(dir)
			if err == nil || errors.Is(err, fs.ErrNotExist) {
				break
			}
			if !errors.Is(err, unix.EBUSY) {
				return errs.E("sandbox.delete", errs.IO, "", err)
			}
			procs, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return errs.E("sandbox.delete", errs.IO, "", err)
			}
			for pid := range strings.FieldsSeq(string(procs)) {
				if n, err := strconv.Atoi(pid); err == nil && n > 0 {
					if err := unix.Kill(n, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
						return errs.E("sandbox.delete", errs.IO, "", err)
					}
				}
			}
			select { // the kernel tells nobody when a group of version 1 is empty
			case <-ctx.Done():
				return errs.E("sandbox.delete", errs.Canceled, dir+" is still in use", ctx.Err())
			case <-time.After(5 * time.Millisecond):
			}
		}
	}
	return nil
}

// prepareCgroupMove shortens runc's move of a process into its cgroups. The first move after a pause waits
// 10 to 20 ms for a grace period of RCU, and those right after it do not. So while runc loads, this moves
// a child of ours to the group in which it already is. A failure only costs that time.
func prepareCgroupMove(child int) {
	own, _ := os.ReadFile("/proc/self/cgroup")
	if _, group, ok := strings.Cut("\n"+string(own), "\n0::"); ok {
		_ = setControl(filepath.Join(freezer.Hierarchy(cgroupRoot), strings.TrimSpace(group)), "cgroup.procs", strconv.Itoa(child))
	}
}

// removeParents takes the parents of all groups away; those that still hold a
// sandbox stay by themselves.
func removeParents() {
	for _, dir := range groups(cgroupParent) {
		_ = os.Remove(dir) // busy: another agent, or sandboxes that go on
	}
}

// oomKills counts processes of a sandbox that the kernel killed for lack of
// memory.
func oomKills(id string) int { return oom.Kills(cgroupParent + "/" + id) }
