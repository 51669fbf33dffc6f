//go:build linux

package fold

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

func TestMain(m *testing.M) {
	if err := testnet.IsolateMounts(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	m.Run()
}

// fixture is an overlay on a snapshot of the drive "parent", with the forks "fork" and "stage".
type fixture struct {
	testing.TB
	cfg     fuseclient.Config
	admin   *metaclient.Client
	job     Job
	lower   string
	overlay string
}

// newFixture has build write the base into a mount of the subtree root.
func newFixture(t testing.TB, root string, build func(f *fixture, dir string)) *fixture {
	need.FUSE(t)
	need.Admin(t)
	need.Users(t)
	f := &fixture{TB: t, job: Job{Layer: t.TempDir(), Root: root}, overlay: t.TempDir()}
	f.startCluster()
	f.ok(f.admin.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: "parent"}, new(meta.DriveInfo)))
	f.inMount("parent", func(dir string) { build(f, dir) })
	_, err := f.admin.CreateSnapshot(t.Context(), "parent", "base", "")
	f.ok(err)
	for _, fork := range [][2]string{{"parent@base", "fork"}, {"fork", "stage"}} {
		_, err = f.admin.Fork(t.Context(), fork[0], fork[1])
		f.ok(err)
	}
	f.job.Base, f.job.Stage = f.open("parent@base"), f.open("stage")
	lower := f.mount(f.open("parent@base"))
	f.lower = lower.Dir()
	t.Cleanup(func() { f.ok(lower.Unmount()) })
	f.ok(os.Mkdir(f.job.Layer+"/upper", 0o755))
	f.ok(os.Mkdir(f.job.Layer+"/work", 0o755))
	f.mountOverlay()
	t.Cleanup(func() { f.ok(unix.Unmount(f.overlay, 0)) })
	return f
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) startCluster() {
	network, id := memnet.New(), [16]byte{1}
	f.cfg = fuseclient.Config{Servers: []string{"meta:1"}, Network: network.Host("client"), Key: trust.New(), Path: f.job.Root}
	f.cfg.Log = slog.New(slog.NewTextHandler(f.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	servertest.Serve(f, network.Host("meta"), "meta:1", id, f.cfg.Key)
	chunktest.Serve(f, network.Host("chunk"), "chunk:1", memstore.New(id), chunkserver.Config{Cluster: id, Key: f.cfg.Key})
	var err error
	f.admin, err = metaclient.New(metaclient.Config{Servers: f.cfg.Servers, Network: f.cfg.Network, Key: f.cfg.Key})
	f.ok(err)
	f.Cleanup(func() { f.admin.Close() })
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(id[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	f.ok(f.admin.Leader(f.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
}

func (f *fixture) open(drive string) *fuseclient.Client {
	cfg := f.cfg
	cfg.Drive, cfg.CreatePath = drive, drive == "parent" && cfg.Path != ""
	c, err := fuseclient.Open(f.Context(), cfg)
	f.ok(err)
	f.Cleanup(func() { c.Close(context.Background()) })
	return c
}

func (f *fixture) mount(c *fuseclient.Client) *kernel.Mount {
	m, err := kernel.New(c, kernel.Config{Dir: f.TempDir(), Root: c.RootIno(), Mode: c.Mode(), AllowOther: true, ACL: true, Logger: f.cfg.Log})
	f.ok(err)
	return m
}

func (f *fixture) inMount(drive string, use func(dir string)) {
	c := f.open(drive)
	m := f.mount(c)
	defer func() {
		f.ok(m.Unmount())
		f.ok(c.Close(f.Context()))
	}()
	use(m.Dir())
}

func (f *fixture) mountOverlay() {
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,redirect_dir=on,index=on,metacopy=on,xino=off", f.lower, f.job.Layer)
	f.ok(unix.Mount("overlay", f.overlay, "overlay", 0, options))
}

// write creates or overwrites a file, and its parents.
func (f *fixture) write(dir, name, text string) {
	f.Helper()
	f.ok(os.MkdirAll(filepath.Dir(dir+"/"+name), 0o755))
	file, err := openFile(dir+"/"+name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	f.ok(err)
	defer file.Close()
	_, err = file.WriteString(text)
	f.ok(err)
}

// openFile is os.OpenFile without polling the file, which can deadlock in a mount that this process serves.
func openFile(path string, flags int) (*os.File, error) {
	fd, err := unix.Open(path, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

func (f *fixture) digest(path string) string {
	file, err := openFile(path, os.O_RDONLY)
	f.ok(err)
	defer file.Close()
	hash := sha256.New()
	size, err := io.Copy(hash, file)
	f.ok(err)
	return fmt.Sprintf("%d %.8x", size, hash.Sum(nil))
}

func (f *fixture) fold(ctx context.Context, o meta.MergeOptions) (Result, error) {
	j := f.job
	j.Path, j.Exclude, j.Gitignore = string(o.Path), o.Exclude, o.Gitignore
	return Run(ctx, j)
}

func (f *fixture) fastForward(o meta.MergeOptions, dryRun bool) (meta.MergeReply, error) {
	o.FastForward = true
	return f.admin.MergeWith(metaclient.WithAuthor(f.Context(), "agent"), "stage", meta.MergeCall{Options: &o, DryRun: dryRun})
}

func (f *fixture) commit(o meta.MergeOptions) (Result, meta.MergeReply) {
	f.Helper()
	result, err := f.fold(f.Context(), o)
	f.ok(err)
	reply, err := f.fastForward(o, false)
	f.ok(err)
	if !reply.Applied {
		f.Fatalf("not applied: %+v", reply)
	}
	return result, reply
}

// state is what the kernel shows of a path.
type state struct {
	mode, uid, gid  uint32
	content, xattrs string
	mtime           int64
	firstName       string // of the same inode
}

// read returns the state of each path in a mount. The root is "".
func (f *fixture) read(dir string) map[string]state {
	all, firstNames, buffer := map[string]state{}, map[[2]uint64]string{}, make([]byte, 64<<10)
	var visit func(file, name string)
	visit = func(file, name string) {
		var st unix.Stat_t
		f.ok(unix.Lstat(file, &st))
		xattrs, err := readXattrs(file, buffer)
		f.ok(err)
		s := state{mode: st.Mode, uid: st.Uid, gid: st.Gid, xattrs: fmt.Sprintf("%q", xattrs), mtime: st.Mtim.Nano()}
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFDIR:
			opened, err := os.Open(file)
			f.ok(err)
			defer opened.Close()
			children, err := opened.Readdirnames(0)
			f.ok(err)
			for _, child := range slices.Sorted(slices.Values(children)) {
				visit(in(opened, child), name+"/"+child)
			}
			all[name] = s
			return
		case unix.S_IFLNK:
			s.content, err = os.Readlink(file)
		case unix.S_IFREG:
			s.content = f.digest(file)
		default:
			s.content = fmt.Sprint(st.Rdev)
		}
		f.ok(err)
		id := [2]uint64{st.Dev, st.Ino}
		if firstNames[id] == "" {
			firstNames[id] = name
		}
		s.firstName = firstNames[id]
		all[name] = s
	}
	visit(dir, "")
	return all
}

func (f *fixture) readDrive(drive string) (all map[string]state) {
	f.inMount(drive, func(dir string) { all = f.read(dir) })
	return all
}

func (f *fixture) wantEqual(got, want map[string]state) {
	f.Helper()
	paths := slices.AppendSeq(slices.Collect(maps.Keys(got)), maps.Keys(want))
	slices.Sort(paths)
	for _, p := range slices.Compact(paths) {
		if got[p] != want[p] {
			f.Errorf("%.200q is %+v, want %+v", p, got[p], want[p])
		}
	}
	if f.Failed() {
		f.FailNow()
	}
}

func (f *fixture) wantCommitted() {
	f.Helper()
	f.wantEqual(f.readDrive("fork"), f.read(f.overlay))
}

func (f *fixture) stat(path string) (st unix.Stat_t) {
	f.Helper()
	f.ok(unix.Lstat(path, &st))
	return st
}
