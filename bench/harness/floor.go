package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"agentdrive/bench/internal/floor"
)

// The references of the workload bulk.
const floorTarget, remoteFloorTarget, floorVolumeTarget = "floor", "remotefloor", "floorvolume"

// The roles of HelperCommand that serve a floor.
const floorServerRole, floorMountRole = "floor-server", "floor-mount"

func isFloor(name string) bool {
	return slices.Contains([]string{floorTarget, remoteFloorTarget, floorVolumeTarget}, kindOf(name))
}

// floorOf returns the floor that a target is compared with.
func floorOf(name string) string {
	switch {
	case isRemote(name):
		return remoteFloorTarget
	case strings.Contains(name, "volume"):
		return floorVolumeTarget
	}
	return floorTarget
}

func runFloorHelper(ctx context.Context, role, path, sizeText string, addresses []string, ready func()) error {
	size, err := strconv.ParseInt(sizeText, 10, 64)
	if err != nil {
		return err
	}
	if role == floorServerRole {
		return floor.Serve(ctx, path, size, addresses[0], ready)
	}
	return floor.Mount(ctx, path, size, addresses, ready)
}

// floorCluster runs the processes of a floor.
type floorCluster struct {
	program, dir              string
	size                      uint64
	addresses                 []string
	volume                    string // where ext4 on the file is mounted, if at all
	enterServers, enterClient []string
	servers, client           environment
}

func (e *environment) setUpFloor(t *target) error {
	if err := e.mountDataDir(); err != nil {
		return err
	}
	f := &floorCluster{program: e.cfg.programOf(t.name), dir: filepath.Join(e.dataDir, t.name), size: e.cfg.bulkSize()}
	prefix := f.dir + "/"
	if isRemote(t.name) {
		servers, clients, err := e.newLink()
		if err != nil {
			return err
		}
		f.enterServers, f.enterClient, prefix = servers.enter(), clients.enter(), servers.address.String()+":"
	}
	f.addresses = []string{prefix + "7001", prefix + "7002", prefix + "7003"}
	if kindOf(t.name) == floorVolumeTarget {
		f.volume, f.size = t.dir, f.size+f.size/8+768<<20 // with room for ext4 itself
	} else {
		t.dir = f.mountPoint()
	}
	t.processMark, t.remount, t.floor = f.dir, f.remount, f
	return nil
}

func (f *floorCluster) mountPoint() string { return filepath.Join(f.dir, "mount") }

func (f *floorCluster) helper(enter []string, role, path string, addresses ...string) *exec.Cmd {
	return command(context.Background(), slices.Concat(enter, []string{f.program, HelperCommand, role, path, fmt.Sprint(f.size)}, addresses)...)
}

// run gives each trial new servers, because overwriting their files would be cheaper than the first write.
func (f *floorCluster) run(t *trial, w workload) error {
	t.dir = t.target.dir
	t.do(f.start)
	t.settle()
	w.run(t)
	return errors.Join(t.err, f.client.unwind(), f.servers.unwind(), os.RemoveAll(f.dir))
}

func (f *floorCluster) start() error {
	if err := os.MkdirAll(f.mountPoint(), 0o755); err != nil {
		return err
	}
	for i, address := range f.addresses {
		if err := f.servers.startHelper(f.helper(f.enterServers, floorServerRole, fmt.Sprint(f.dir, "/copy", i), address)); err != nil {
			return err
		}
	}
	return f.mount(true)
}

func (f *floorCluster) remount() error {
	if err := f.client.unwind(); err != nil {
		return err
	}
	return f.mount(false)
}

func (f *floorCluster) mount(format bool) error {
	if err := f.client.startHelper(f.helper(f.enterClient, floorMountRole, f.mountPoint(), f.addresses...)); err != nil || f.volume == "" {
		return err
	}
	out, err := output(context.Background(), "", nil, "losetup", "--find", "--show", "--direct-io=on", "--sector-size=4096", f.mountPoint()+"/disk")
	if err != nil {
		return err
	}
	device := string(bytes.TrimSpace(out))
	f.client.undo = append(f.client.undo, func() error { return run("losetup", "--detach", device) })
	if format {
		if err := run("mkfs.ext4", "-q", "-E", "nodiscard,lazy_journal_init=1", device); err != nil {
			return err
		}
	}
	if err := run("mount", "-o", "X-mount.mkdir,noinit_itable,noatime", device, f.volume); err != nil {
		return err
	}
	f.client.undo = append(f.client.undo, func() error { return run("umount", f.volume) })
	return nil
}
