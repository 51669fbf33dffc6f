package podhost

import (
	"context"
	"path/filepath"
	"strings"

	"agentdrive/controlplane/node/internal/freezer"
	"agentdrive/internal/errs"
)

// nodeCgroups is reached through the node's first process, because a container may see only its own.
const nodeCgroups = "/proc/1/root/sys/fs/cgroup"

// container is that of a workload which uses the node's kernel.
type container struct {
	Request
	pid int // of pod-init
}

func (c container) group() (freezer.Group, error) {
	for line := range strings.Lines(read(c.pid, "cgroup")) {
		path, unified := strings.CutPrefix(strings.TrimSpace(line), "0::")
		if unified && strings.Contains(path, c.Container) && !strings.Contains(path, "..") {
			group := freezer.Group(filepath.Join(freezer.Hierarchy(nodeCgroups), path))
			if _, err := group.Frozen(); err == nil {
				return group, nil
			}
		}
	}
	return "", errs.E("", errs.Unsupported, "the node cannot pause a pod, because it has no cgroup v2", nil)
}

// answer carries out the operations that need the freezer.
func (c container) answer(ctx context.Context, op string) (frozen bool, _ error) {
	group, err := c.group()
	switch {
	case op == OpThaw && err != nil: // it has never been frozen
		return false, nil
	case op != OpThaw && op != OpFreeze && op != OpPause && op != OpSave:
		return false, errs.E("node-agent", errs.Unsupported, "operation "+op, nil)
	case err != nil:
		return false, err
	case op == OpThaw:
		return false, group.Thaw()
	case op == OpFreeze:
		return group.Freeze(c.pid)
	case op == OpPause:
		return true, group.Pause(ctx)
	}
	if err := c.save(ctx); err != nil {
		return false, err
	}
	if frozen, err = group.Frozen(); !frozen {
		return false, errs.E("", errs.Busy, "the sandbox continued while it was saved", err).WithHint("try again")
	}
	return true, nil
}
