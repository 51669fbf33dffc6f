package oci

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

// fakeVM is the record of a machine whose monitor and guest are served by the test.
type fakeVM struct {
	node.StateStore // only Delete
	t               *testing.T
	r               *Runtime
	process         *exec.Cmd

	refused  atomic.Value // the command or operation that fails
	dies     atomic.Bool  // when its guest refuses
	unknown  atomic.Value // the operation that its guest is too old for
	grown    atomic.Int32
	memories atomic.Int32

	mu     sync.Mutex // guards the fields below
	ops    []string
	tokens []string // the last that the guest was given
}

const fakeID = "fake"

func newFakeVM(t *testing.T, m *machine) *fakeVM {
	f := &fakeVM{t: t, process: exec.Command("sleep", "infinity")}
	f.r = &Runtime{cfg: Config{Dir: t.TempDir(), VM: new(VMConfig), Memories: f}}
	f.r.cfg.Log, f.r.tokens = slog.New(slog.NewTextHandler(t.Output(), nil)), newGuestTokens(f.r)
	t.Cleanup(func() { f.r.tokens.close() })
	f.refused.Store("")
	f.memories.Store(1)
	f.check(f.process.Start())
	t.Cleanup(func() { f.process.Process.Kill(); f.process.Wait() })
	dir, pid := f.r.path(fakeID), f.process.Process.Pid
	f.check(os.MkdirAll(dir, 0o700))
	f.check(f.r.write(record{ID: fakeID, Phase: node.Running, PID: pid, Born: born(pid), Slot: -1, VM: m}))

	guest, err := ctl.Listen(filepath.Join(dir, controlSocket), f.answer)
	f.check(err)
	t.Cleanup(func() { guest.Close() })
	monitor, err := ctl.Socket(filepath.Join(dir, monitorSocket), 0o600)
	f.check(err)
	t.Cleanup(func() { monitor.Close() })
	go func() {
		for conn, err := monitor.Accept(); err == nil; conn, err = monitor.Accept() {
			var command struct{ Execute string }
			for in := json.NewDecoder(conn); in.Decode(&command) == nil; {
				if command.Execute == f.refused.Load() {
					fmt.Fprintln(conn, `{"error": {"desc": "refused"}}`)
				} else {
					fmt.Fprintln(conn, `{"return": {"status": "completed", "model": {"props": {"vendor": "fake"}}}}`)
				}
			}
			conn.Close()
		}
	}()
	return f
}

func (f *fakeVM) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fakeVM) answer(_ context.Context, op string, args json.RawMessage) (any, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var r vminit.Request
	if err := json.Unmarshal(args, &r); err != nil {
		return nil, err
	}
	f.ops = append(f.ops, op)
	if op == f.refused.Load() {
		if f.dies.Load() {
			f.process.Process.Kill()
		}
		return nil, errors.New("refused")
	}
	switch op {
	case f.unknown.Load():
		return nil, errs.E("", errs.Unsupported, op, nil)
	case vminit.OpGrow:
		f.grown.Add(1)
	case vminit.OpMount:
		f.tokens = []string{r.Mount.Token}
	case vminit.OpTokens:
		f.tokens = r.Tokens
	case vminit.OpHalt:
		f.process.Process.Kill()
	}
	return vminit.Reply{}, nil
}

func (f *fakeVM) Delete(context.Context, string) error {
	f.memories.Store(0)
	return nil
}

func TestFailedResizeIsRetried(t *testing.T) {
	disk := filepath.Join(t.TempDir(), "disk")
	f := newFakeVM(t, &machine{Spec: node.Spec{Volumes: make([]node.VolumeMount, 1)}, Devices: []device{{disk, 1}}})
	f.check(os.WriteFile(disk, []byte("larger"), 0o600))
	for _, step := range []string{"block_resize", vminit.OpGrow} {
		f.refused.Store(step)
		if f.r.GrowVolumes(t.Context(), fakeID) == nil {
			t.Fatalf("no error although %s fails", step)
		}
	}
	f.refused.Store("")
	for range 2 {
		f.check(f.r.GrowVolumes(t.Context(), fakeID))
	}
	if n := f.grown.Load(); n != 1 {
		t.Errorf("the guest has grown its volumes %d times", n)
	}
}

func TestMemoryIsKeptUntilTheThaw(t *testing.T) {
	revived := func() *fakeVM { return newFakeVM(t, &machine{Frozen: true, Paused: true, Stored: true, Revived: true}) }
	f := revived()
	f.refused.Store(vminit.OpThaw)
	f.dies.Store(true)
	if err := f.r.Thaw(fakeID); err == nil || f.r.Hibernation(fakeID) == nil || f.memories.Load() != 1 {
		t.Errorf("a guest that dies in its thaw is not hibernated again: %v", err)
	}

	f = revived()
	f.check(f.r.Thaw(fakeID))
	f.check(f.process.Process.Kill())
	f.process.Wait()
	if f.r.Hibernation(fakeID) != nil || f.memories.Load() != 0 {
		t.Error("a guest that has run could continue from its old memory")
	}
}

func TestUnreadableKernelKeepsTheBootFiles(t *testing.T) {
	root := t.TempDir()
	t.Setenv("PATH", root)
	kernel, modules := root+"/boot/vmlinuz-1", root+"/lib/modules/1"
	r := &Runtime{cfg: Config{Dir: root, Inside: t.TempDir(), VM: &VMConfig{Kernel: kernel, ProxyDir: t.TempDir()}}}
	err := errors.Join(os.MkdirAll(kernel, 0o700), os.MkdirAll(modules, 0o700), // a directory cannot be read
		os.WriteFile(modules+"/modules.builtin", []byte(strings.Join(vminit.Modules, "\n")), 0o600),
		os.WriteFile(r.bootDir()+"/kernel", []byte("works"), 0o600), os.WriteFile(root+"/qemu-system-x86_64", nil, 0o700))
	if err != nil {
		t.Fatal(err)
	}
	err = r.writeBootFiles(t.Context())
	if got, _ := os.ReadFile(r.bootDir() + "/kernel"); err == nil || string(got) != "works" {
		t.Errorf("the boot kernel is %q after %v", got, err)
	}
}
