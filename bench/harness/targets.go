package harness

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// LimitCommand is the subcommand of Config.Program that serves the FUSE limit
// on the directory in its argument. It prints one line once it has mounted.
const LimitCommand = "bench-limit"

// historyTarget is drive3 with a history.
const historyTarget = "history3"

// TargetNames lists the targets that the harness can set up by itself.
func TargetNames() []string {
	return []string{
		"drive", "drive3", "containers", "containers3", untrustedTarget, guestTarget, historyTarget, compressedTarget,
		"remote", "remote3", remoteUntrustedTarget,
		"volume", "volume3", "remotevolume", "remotevolume3", floorTarget, remoteFloorTarget, floorVolumeTarget, roundTripTarget, "limit", "ext4",
	}
}

// isRemote reports whether the client of a built-in target is in another network namespace than its servers.
func isRemote(name string) bool { return strings.HasPrefix(name, "remote") }

// kindOf returns the name of a built-in target without that of its program.
func kindOf(name string) string {
	kind, _, _ := strings.Cut(name, "@")
	return kind
}

// hasClusterKey reports whether a built-in target is a drive that is mounted with the cluster key.
func hasClusterKey(name string) bool {
	return slices.Contains([]string{"drive", "drive3", historyTarget, compressedTarget, "remote", "remote3"}, kindOf(name))
}

// hasToken reports whether a built-in target is a drive that is mounted with an untrusted token.
func hasToken(name string) bool {
	return slices.Contains([]string{untrustedTarget, remoteUntrustedTarget, guestTarget}, kindOf(name))
}

// programOf returns the binary that serves a built-in target.
func (c *Config) programOf(name string) string {
	if _, program, other := strings.Cut(name, "@"); other {
		return c.Programs[program]
	}
	return c.Program
}

// builtInPeers returns how many further mounts a built-in target offers.
func (c *Config) builtInPeers() int { return max(manyPeers, idleMounts, slices.Max(c.fleetMounts())-1) }

// target is a filesystem under measurement.
type target struct {
	name, dir   string
	peers       []string      // further mounts; those of a built-in drive are mounted on demand
	cluster     *cluster      // of a built-in drive
	floor       *floorCluster // of a floor
	remount     func() error  // nil if the caches cannot be emptied
	flushInside func() error  // of a target inside a sandbox; optional
	caveat      string        // what a reader of the fresh-mount results should know
	processMark string        // path that identifies the serving processes
	volatile    bool          // fsync does nothing
	temporary   bool          // removed as a whole at the end
	idleLoad    float64       // see newTreeTrial
}

func (t *target) flush() error {
	if t.flushInside != nil {
		return t.flushInside()
	}
	if t.dir == "" { // it is inside sandboxes
		return nil
	}
	if t.cluster != nil {
		return t.cluster.run("sync", t.dir)
	}
	return syncFilesystem(t.dir)
}

// supports reports whether w means something on t.
func (t *target) supports(w workload) bool {
	if t.floor != nil {
		return w.name == bulkWorkload
	}
	if w.containers {
		return t.cluster != nil && t.cluster.containers != nil
	}
	createsDrives := t.cluster != nil && hasClusterKey(t.name)
	return w.peers <= len(t.peers) && (!w.durable || !t.volatile) && (!w.tenants || createsDrives)
}

// environment owns the temporary directory and everything mounted or started in it.
type environment struct {
	cfg     *Config
	dir     string
	dataDir string // holds the clusters' data
	undo    []func() error
}

func newEnvironment(cfg *Config) (*environment, error) {
	parent, err := existingDir(cmp.Or(cfg.Scratch, os.TempDir()))
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, "agentdrive-bench-")
	return &environment{cfg: cfg, dir: dir}, err
}

func existingDir(path string) (string, error) {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return "", usage("create or mount it first", "%q is not a directory", path)
	}
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(abs)
}

// unwind stops and unmounts everything, in reverse order.
func (e *environment) unwind() (err error) {
	for _, undo := range slices.Backward(e.undo) {
		err = errors.Join(err, undo())
	}
	e.undo = nil
	return err
}

func (e *environment) close() error {
	if err := e.unwind(); err != nil {
		return fmt.Errorf("could not clean up %s: %w", e.dir, err)
	}
	return os.RemoveAll(e.dir)
}

func (e *environment) setUp(ctx context.Context) (targets []*target, err error) {
	for _, d := range e.cfg.Dirs {
		t, err := dirTarget(d, e.cfg.peersOf(d))
		if err != nil {
			return nil, err
		}
		targets = append(targets, t)
	}
	for _, name := range e.cfg.Targets {
		e.cfg.Progress("setting up " + name)
		t := &target{name: name, dir: filepath.Join(e.dir, name), temporary: true}
		switch kindOf(name) {
		case "drive", "drive3", "containers", "containers3", untrustedTarget, guestTarget, historyTarget, compressedTarget,
			"remote", "remote3", remoteUntrustedTarget:
			err = e.setUpDrive(t)
		case "volume", "volume3", "remotevolume", "remotevolume3":
			err = e.setUpVolume(t)
		case floorTarget, remoteFloorTarget, floorVolumeTarget:
			err = e.setUpFloor(t)
		case roundTripTarget:
			err = e.setUpRoundTrip(t)
		case "limit":
			err = e.setUpLimit(t)
		case "ext4":
			t.peers = slices.Repeat([]string{t.dir}, e.cfg.builtInPeers()) // shows how long callers wait for a processor
			t.remount, err = e.mountExt4(t.dir)
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, fmt.Errorf("set up %s: %w", name, err)
		}
		targets = append(targets, t)
	}
	return targets, nil
}

func dirTarget(d Dir, peers []string) (t *target, err error) {
	t = &target{name: d.Name}
	if t.dir, err = existingDir(d.Path); err != nil {
		return nil, err
	}
	t.processMark = t.dir
	for _, peer := range peers {
		if peer, err = existingDir(peer); err != nil {
			return nil, err
		}
		t.peers = append(t.peers, peer)
	}
	const dropCaches = "/proc/sys/vm/drop_caches"
	canDrop := unix.Access(dropCaches, unix.W_OK) == nil
	if d.Remount == "" && !canDrop {
		t.caveat = d.Name + " has no fresh-mount results: they require --remount or root."
		return t, nil
	}
	if d.Remount == "" {
		t.caveat = d.Name + " was not remounted (see --remount): its fresh-mount results only drop the kernel's caches."
	}
	t.remount = func() error {
		err := t.flush()
		if err == nil && d.Remount != "" {
			err = run("sh", "-c", d.Remount)
		}
		if err == nil && canDrop {
			err = os.WriteFile(dropCaches, []byte("3"), 0)
		}
		return err
	}
	return t, nil
}

// mountExt4 mounts a new journaled ext4 on a loop device with direct I/O, so
// that the host does not cache the image.
func (e *environment) mountExt4(dir string) (remount func() error, err error) {
	image := dir + ".img"
	if err := run("mkfs.ext4", "-q", "-O", "^has_journal", "-E", "lazy_itable_init=0", image, "64G"); err != nil {
		return nil, err
	}
	// The journal is written out. As a hole in the image, it would be slow until it first wraps.
	if err := run("env", "UNIX_IO_NOZEROOUT=1", "tune2fs", "-J", "size=128", image); err != nil {
		return nil, err
	}
	mount := func() error {
		out, err := output(context.Background(), "", nil, "losetup", "--find", "--show", "--direct-io=on", image)
		if err != nil {
			return err
		}
		device := string(bytes.TrimSpace(out))
		// Detaching a mounted device takes effect at the unmount.
		return errors.Join(run("mount", "-o", "X-mount.mkdir", device, dir), run("losetup", "--detach", device))
	}
	if err := mount(); err != nil {
		return nil, err
	}
	e.undo = append(e.undo, func() error { return run("umount", "--lazy", dir) })
	return func() error {
		if err := run("umount", dir); err != nil {
			return err
		}
		return mount()
	}, nil
}

// setUpLimit serves the limit from another process, as a drive is served.
func (e *environment) setUpLimit(t *target) error {
	if err := os.Mkdir(t.dir, 0o755); err != nil {
		return err
	}
	if err := e.startHelper(command(context.Background(), e.cfg.programOf(t.name), LimitCommand, t.dir)); err != nil {
		return err
	}
	t.volatile, t.processMark = true, t.dir
	// Remounting makes the kernel drop this filesystem's dentries, inodes and pages.
	t.remount = func() error {
		return os.NewSyscallError("remount", unix.Mount("", t.dir, "", unix.MS_REMOUNT|unix.MS_NOSUID|unix.MS_NODEV, ""))
	}
	return nil
}

// cluster is a local cluster with one drive or volume, named "bench".
type cluster struct {
	program, data string
	files         string   // holds data and the files of the servers
	prefix        []string // a command that runs the program; may be empty
	keepCache     bool     // reattach keeps the disk cache
	mountFlags    []string
	proxyFlags    []string         // further flags of a mount, which suit every drive
	containers    *containerMounts // nil if each further mount has its own daemon
}

func (c *cluster) commandLine(args ...string) []string {
	return slices.Concat(c.prefix, []string{c.program}, args, []string{"--data", c.data})
}

func (c *cluster) run(args ...string) error { return run(c.commandLine(args...)...) }

func (c *cluster) mountCommand(dir string) []string {
	return slices.Concat([]string{"mount", "bench", dir}, c.mountFlags, c.proxyFlags)
}

// mount adds a further mount.
func (c *cluster) mount(dir string) error {
	if c.containers != nil {
		return c.containers.mount(dir)
	}
	return c.run(c.mountCommand(dir)...)
}

func (c *cluster) unmount(dir string) error {
	if c.containers != nil {
		return c.containers.unmount(dir)
	}
	return c.run("umount", dir)
}

// mountDataDir mounts the filesystem of the clusters' data, unless that is done.
func (e *environment) mountDataDir() error {
	if e.dataDir != "" {
		return nil
	}
	e.dataDir = filepath.Join(e.dir, "data")
	if slices.Equal(e.cfg.Workloads, []string{bulkWorkload}) { // a loop device would slow the floor down
		return os.Mkdir(e.dataDir, 0o755)
	}
	_, err := e.mountExt4(e.dataDir)
	return err
}

// startCluster starts a cluster for t alone: three nodes if its kind ends in 3.
func (e *environment) startCluster(t *target) (c *cluster, err error) {
	if err := e.mountDataDir(); err != nil {
		return nil, err
	}
	nodes := 1
	if strings.HasSuffix(kindOf(t.name), "3") {
		nodes = 3
	}
	t.processMark = filepath.Join(e.dataDir, t.name)
	if isRemote(t.name) {
		if c, err = e.startRemote(t, nodes); err == nil {
			e.undo = append(e.undo, func() error { return c.run("down", "--force") })
		}
		return c, err
	}
	c = &cluster{program: e.cfg.programOf(t.name), data: t.processMark, files: t.processMark}
	e.undo = append(e.undo, func() error { return c.run("down", "--force") })
	return c, c.run("up", "--detach", "--no-controlplane", "--nodes", fmt.Sprint(nodes))
}

// reattach returns a function that detaches, evicts the servers' files from the
// page cache, empties the disk cache and attaches again.
func (c *cluster) reattach(detach, attach []string) func() error {
	return func() error {
		if err := c.run(detach...); err != nil {
			return err
		}
		if !c.keepCache {
			if err := os.RemoveAll(filepath.Join(c.data, "cache")); err != nil {
				return err
			}
		}
		return errors.Join(evictFiles(c.files), c.run(attach...))
	}
}

func (e *environment) setUpDrive(t *target) error {
	c, err := e.startCluster(t)
	if err != nil {
		return err
	}
	if err := c.run("drive", "create", "bench"); err != nil {
		return err
	}
	if kindOf(t.name) == historyTarget {
		if err := c.run("drive", "set", "bench", "--history", "1d"); err != nil {
			return err
		}
	}
	if hasToken(t.name) {
		if err := c.useUntrustedToken(t.dir + ".token"); err != nil {
			return err
		}
	}
	if kindOf(t.name) == remoteUntrustedTarget {
		c.mountFlags = append(c.mountFlags, "--cache-size", "0")
	}
	if kindOf(t.name) == guestTarget {
		if err := e.useProxy(c, "unix:"+t.dir+".sock"); err != nil {
			return err
		}
	}
	if hasContainers(t.name) {
		if err := e.useContainers(c); err != nil {
			return err
		}
	}
	t.cluster = c
	for i := range e.cfg.builtInPeers() {
		t.peers = append(t.peers, fmt.Sprint(t.dir, "-peer", i))
	}
	mount := append(c.mountCommand(t.dir), "--allow-other") // for PostgreSQL
	t.remount = c.reattach([]string{"umount", t.dir}, mount)
	if kindOf(t.name) == compressedTarget {
		if err := c.run("cluster", "set", "--compress-after", "1s"); err != nil {
			return err
		}
		remount := t.remount
		t.remount = func() error { return errors.Join(t.flush(), c.awaitCompression(), remount()) }
	}
	return c.run(mount...)
}

func (e *environment) setUpVolume(t *target) error {
	c, err := e.startCluster(t)
	if err != nil {
		return err
	}
	if err := c.run("volume", "create", "bench", "--size", "32GiB"); err != nil {
		return err
	}
	attach := []string{"volume", "attach", "bench", t.dir}
	t.remount = c.reattach([]string{"volume", "detach", "bench"}, attach)
	return c.run(attach...)
}
