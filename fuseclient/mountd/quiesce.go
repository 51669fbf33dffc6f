//go:build linux

package mountd

import (
	"context"
	"encoding/json"
	"slices"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

type quiesceArgs struct {
	Force bool `json:"force"`
}

// Quiesce flushes the mount that holds dir, ends its session, and makes its
// operations wait for Resume.
func (r Registry) Quiesce(ctx context.Context, dir string, force bool) error {
	return r.call(ctx, dir, "quiesce", quiesceArgs{force}, nil)
}

// Resume ends Quiesce. It does nothing to a mount that is running.
func (r Registry) Resume(ctx context.Context, dir string) error {
	return r.call(ctx, dir, "resume", nil, nil)
}

func (d *server) quiesce(ctx context.Context, args json.RawMessage) error {
	var a quiesceArgs
	if err := json.Unmarshal(args, &a); err != nil {
		return errs.E("mount", errs.Invalid, "quiesce", err)
	}
	if err := d.sync(ctx); err != nil { // reports earlier losses
		return err
	}
	return d.fs.Quiesce(ctx, a.Force)
}

// Served reports whether a daemon of r serves a mount on dir itself.
func (r Registry) Served(dir string) bool {
	live, _ := r.alive(Key(dir)) // unreadable: not ours
	return live
}

// MountPoints lists the directories of this namespace that a mount daemon of this
// user serves, whatever its data directory.
func (r Registry) MountPoints() ([]string, error) {
	mounts, err := procfs.Mounts()
	var dirs []string
	for _, m := range mounts {
		if m.Type == FSType && !slices.Contains(dirs, m.Dir) && r.Locate(m.Dir).Served(m.Dir) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs, err
}
