package attach

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
)

// The servers run in the test's process, and the test binary doubles as the daemon and its
// keeper.
func TestMain(m *testing.M) {
	var err error
	switch args := append(os.Args[1:], ""); args[0] {
	case keeper.Command:
		err = keeper.Run(os.Args[2:], slog.Default())
	case "keyed", "keyless":
		err = runDaemon(args[0] == "keyed", sockets(args[1]), args[2], args[3])
	case "shut-down":
		err = ShutDown(args[1], args[2])
	default:
		if err = testnet.IsolateMounts(); err == nil {
			os.Exit(m.Run())
		}
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func runDaemon(keyed bool, network sockets, dir, request string) (err error) {
	notify := background.NewNotifier(0)
	if !keeper.Inherited() {
		notify = background.NewNotifier(background.ReadyFD)
	}
	defer func() {
		if err != nil {
			notify.Fail(err)
		}
	}()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var r Request
	if err := json.Unmarshal([]byte(request), &r); err != nil {
		return err
	}
	h := &Host{Dir: dir, ShutDownArgs: []string{"shut-down"}}
	if h.Holder, err = keeper.Attach(ctx, os.Args[1:], slog.Default()); err != nil {
		return err
	}
	defer h.Holder.Close()
	cfg := volumes.Config{Servers: servers, Network: network}
	if keyed {
		cfg.Key, err = trust.Load(string(network) + "/key")
	} else {
		cfg.Token, err = h.HolderToken(r.Ref)
	}
	if err != nil {
		return err
	}
	if h.Catalog, err = volumes.NewCatalog(cfg); err != nil {
		return err
	}
	return h.Serve(ctx, r, slog.Default(), func(Attachment) { notify.Ready() })
}

// sockets is a network of Unix sockets in a directory.
type sockets string

func (s sockets) Listen(addr string) (net.Listener, error) {
	return net.Listen("unix", string(s)+"/"+addr)
}

func (s sockets) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", string(s)+"/"+addr)
}

var (
	servers = []string{"meta:1"}
	disk    = volumes.Ref{Workspace: "w", Name: "disk"}
)

const patience = 2 * time.Minute // bounds a failure

// mountMu lets only the servers of the tests start in parallel. A child process of one test has,
// for a moment, the open files of all others, which would keep their filesystems busy.
var mountMu sync.Mutex

// fixture is one host with the volume disk, which has 64 MiB.
type fixture struct {
	*testing.T
	ctx     context.Context
	root    string
	catalog *volumes.Catalog
	host    *Host
	dir     string // a mount point
}

func newFixture(t *testing.T) *fixture {
	need.FUSE(t)
	need.Loop(t)
	need.Programs(t, "mkfs.ext4")
	t.Parallel()
	ctx := t.Context()
	root, err := os.MkdirTemp("", "attach") // t.TempDir is too long for sockets
	f := &fixture{T: t, root: root}
	f.check(err)
	t.Cleanup(func() { f.check(os.RemoveAll(root)) })
	network, key, cluster := sockets(root), trust.New(), [16]byte{1}
	f.check(errors.Join(os.WriteFile(root+"/key", key.Text(), 0o600), os.Mkdir(root+"/bin", 0o700)))
	servertest.Serve(t, network, servers[0], cluster, key)
	chunktest.Serve(t, network, "chunk:1", memstore.New(cluster), chunkserver.Config{Cluster: cluster, Key: key})
	client, err := metaclient.New(metaclient.Config{Servers: servers, Network: network, Key: key})
	f.check(err)
	defer client.Close()
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(cluster[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	f.check(client.Leader(ctx, 0, meta.CallRegister, join, new(meta.MapReply)))
	f.catalog, err = volumes.NewCatalog(volumes.Config{Servers: servers, Network: network, Key: key, Log: slog.New(slog.DiscardHandler)})
	f.check(err)
	t.Cleanup(func() { f.catalog.Close() })
	_, err = f.catalog.Create(ctx, disk, volumes.Meta{}, volumes.Spec{Size: 64 << 20}, nil)
	f.check(err)
	mountMu.Lock()
	t.Cleanup(mountMu.Unlock)
	var cancel context.CancelFunc
	f.ctx, cancel = context.WithTimeout(ctx, patience)
	t.Cleanup(cancel)
	// A device that has lost its file's name is known only by its sequence number.
	f.replace("losetup", `[ ! -e "$0.fails" ] || { echo "no free device"; exit 1; }
device=$(PATH=${PATH#*:}:/usr/sbin:/sbin; losetup "$@") || exit
[ -z "$device" ] || grep -H . "/sys/block/${device#/dev/}/diskseq" >>"$0.made"
echo "$device"`)
	return f.on("first")
}

// on returns another host of the same cluster.
func (f *fixture) on(name string) *fixture {
	other, dir := *f, filepath.Join(f.root, name)
	other.dir = dir + "-mount"
	other.host = &Host{
		Dir: dir, Catalog: f.catalog, KeylessArgs: []string{"keyless", f.root, dir}, ShutDownArgs: []string{"shut-down"},
		Daemon: background.Spec{
			Args: []string{"keyed", f.root, dir}, Log: dir + ".log", Env: append(os.Environ(), "PATH="+f.root+"/bin:"+os.Getenv("PATH")),
		},
	}
	f.Cleanup(func() {
		if _, err := other.host.Detach(context.Background(), disk, Force); err != nil && !errs.Is(err, errs.NotExist) {
			f.Error(err)
		}
		if f.Failed() {
			log, _ := os.ReadFile(dir + ".log")
			f.Logf("the daemons of %s:\n%s", name, log)
		}
	})
	return &other
}

// replace makes the daemons run a script in place of a program, until restore is called.
func (f *fixture) replace(program, script string) (restore func()) {
	path := f.root + "/bin/" + program
	f.check(os.WriteFile(path, []byte("#!/bin/bash\n"+script), 0o700))
	return func() { f.check(os.Remove(path)) }
}

func (f *fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) wantError(err error, kind errs.Kind, text string) {
	f.Helper()
	if !errs.Is(err, kind) || !strings.Contains(err.Error(), text) {
		f.Fatalf("got %v (%v), want %v with %q", err, errs.KindOf(err), kind, text)
	}
}

func (f *fixture) eventually(what string, done func() bool) {
	f.Helper()
	for ; !done(); time.Sleep(5 * time.Millisecond) {
		if f.ctx.Err() != nil {
			f.Fatal("timed out waiting for", what)
		}
	}
}

func shell(script string, args ...string) (string, error) {
	out, err := exec.Command("sh", append([]string{"-ec", "PATH=$PATH:/usr/sbin:/sbin;" + script}, args...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return string(out), err
}

func (f *fixture) sh(script string, args ...string) string {
	f.Helper()
	out, err := shell(script, args...)
	f.check(err)
	return out
}

func (f *fixture) try(r Request) error {
	r.Ref = disk
	_, err := f.host.Attach(f.ctx, r)
	return err
}

func (f *fixture) attach(r Request) Attachment {
	f.Helper()
	r.Ref = disk
	a, err := f.host.Attach(f.ctx, r)
	f.check(err)
	return a
}

func (f *fixture) mount() Attachment {
	f.Helper()
	return f.attach(Request{Dir: f.dir})
}

func (f *fixture) tryDetach() error {
	_, err := f.host.Detach(f.ctx, disk, Clean)
	return err
}

// detach wants the reason why that was not clean to contain unclean, or with "" no reason.
func (f *fixture) detach(mode DetachMode, unclean string) {
	f.Helper()
	why, err := f.host.Detach(f.ctx, disk, mode)
	if err != nil || !strings.Contains(why, unclean) || (why == "") != (unclean == "") {
		f.Fatalf("detach: %q, %v; want %q", why, err, unclean)
	}
}

// examine runs a script on the blocks of the detached volume, which are $0.
func (f *fixture) examine(script string) string {
	f.Helper()
	out := f.sh(script, f.attach(Request{ReadOnly: true}).Device)
	f.detach(Clean, "")
	return out
}

func (f *fixture) write(text string) {
	f.Helper()
	f.check(os.WriteFile(f.dir+"/file", []byte(text), 0o600))
}

func (f *fixture) store(text string) {
	f.Helper()
	f.write(text)
	f.sh(`sync "$0/file" "$0"`, f.dir)
}

func (f *fixture) wantFile(text string) {
	f.Helper()
	if got, err := os.ReadFile(f.dir + "/file"); err != nil || string(got) != text {
		f.Fatalf("read %q, %v; want %q", got, err, text)
	}
}

func (f *fixture) open(path string) *os.File {
	f.Helper()
	file, err := os.Open(path)
	f.check(err)
	f.Cleanup(func() { file.Close() })
	return file
}

func (f *fixture) status() volumes.Status {
	f.Helper()
	v, err := f.catalog.Get(f.ctx, disk)
	f.check(err)
	return v.Status
}

func (f *fixture) wantState(state volumes.State, why string) {
	f.Helper()
	a, err := f.host.Get(disk)
	f.check(err)
	if got := f.host.Inspect(f.ctx, a); got.State != state || !strings.Contains(got.Why, why) {
		f.Fatalf("the volume is %+v, want %s with %q", got, state, why)
	}
}

// crash kills a daemon and its keeper.
func (f *fixture) crash(a Attachment) {
	f.Helper()
	f.signal(-a.Group, syscall.SIGKILL)
	f.eventually("the end of the daemon", func() bool {
		_, held, err := lockfile.Held(f.host.file(disk, ".lock"))
		return err == nil && !held
	})
}

func (f *fixture) signal(pid int, sig syscall.Signal) {
	f.Helper()
	if pid == 0 {
		f.Fatal("the volume has no daemon")
	}
	f.check(syscall.Kill(pid, sig))
}

// wantNothingLeft checks the record, the host's directory and the kernel.
func (f *fixture) wantNothingLeft() {
	f.Helper()
	if holder := f.status().Holder; holder != nil {
		f.Fatalf("the volume is held by %v", holder)
	}
	files, _ := filepath.Glob(f.host.Dir + "/*")
	for _, file := range files {
		if kind := filepath.Ext(file); kind != ".lock" && kind != ".start" {
			f.Fatalf("%s is left", file)
		}
	}
	if mounts, _ := os.ReadFile("/proc/self/mounts"); strings.Contains(string(mounts), f.root) {
		f.Fatalf("a mount is left:\n%s", mounts)
	}
	made, _ := os.ReadFile(f.root + "/bin/losetup.made")
	for line := range strings.Lines(string(made)) {
		path, number, _ := strings.Cut(line, ":")
		f.eventually("the removal of "+line, func() bool {
			now, _ := os.ReadFile(path)
			return string(now) != number
		})
	}
	f.wantError(f.tryDetach(), errs.NotExist, "is not attached")
}
