package vminit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
)

const (
	group        = "/sys/fs/cgroup/sandbox" // has all processes of the sandbox
	freezeWait   = 5 * time.Second
	maxOpenFiles = 1 << 20
)

func (m *machine) start(b Boot) error {
	m.boot = b
	text, err := json.Marshal(b)
	if err != nil {
		return err
	}
	err = inOrder(m.mountDisks, func() error { return setIdentity(b) }, writing(bootFile, string(text)),
		func() error { return os.Link(Program, b.Args[0]) },
		func() error {
			return syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: maxOpenFiles, Max: maxOpenFiles})
		},
		writing("/sys/fs/cgroup/cgroup.subtree_control", "+memory +cpu"), making(group),
		writing(group+"/memory.max", fmt.Sprintf("%dM", b.MemoryMiB)))
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", API)
	if err != nil {
		return err
	}
	defer l.Close()
	listener, err := l.(*net.TCPListener).File()
	if err != nil {
		return err
	}
	defer listener.Close()
	cgroup, err := os.Open(group)
	if err != nil {
		return err
	}
	defer cgroup.Close()
	cmd := exec.Command(Program, Command, enterStage)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdout, os.Stderr, []*os.File{listener}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS, Unshareflags: syscall.CLONE_NEWCGROUP,
		Setsid: true, UseCgroupFD: true, CgroupFD: int(cgroup.Fd()),
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	m.server = cmd.Process
	go func() {
		defer close(m.exited)
		fmt.Fprintln(os.Stderr, "the sandbox server ended:",
			errors.Join(cmd.Wait(), m.eachVolume(volume.freeze), m.drives.Release(context.Background(), sandboxID, 0)))
	}()
	return nil
}

func (m *machine) signal(sig syscall.Signal) (n int, err error) {
	procs, err := os.ReadFile(group + "/cgroup.procs")
	for field := range strings.FieldsSeq(string(procs)) {
		if pid, err := strconv.Atoi(field); err == nil && pid > 1 && pid != m.server.Pid && syscall.Kill(pid, sig) == nil {
			n++
		}
	}
	return n, err
}

// freeze needs a thaw even if it fails.
func (m *machine) freeze(ctx context.Context, force bool) error {
	if err := os.WriteFile(group+"/cgroup.freeze", []byte("1"), 0); err != nil {
		return err
	}
	// A process that stays in a system call for longer stops when it returns.
	for deadline := time.Now().Add(freezeWait); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if events, _ := os.ReadFile(group + "/cgroup.events"); bytes.Contains(events, []byte("frozen 1")) {
			break
		}
	}
	syscall.Sync() // for shared mappings of files on drives
	if err := m.drives.Quiesce(ctx, force); err != nil {
		return err
	}
	return m.eachVolume(volume.freeze)
}

func (m *machine) adopt(ctx context.Context, b Boot) error {
	m.adopted = true
	env, err := json.Marshal(b.Env)
	if err != nil {
		return err
	}
	return inOrder(
		func() error { return m.drives.Disown(ctx) },
		func() error { return m.eachVolume(volume.thaw) },
		func() error { return setIdentity(b) },
		writing(node.EnvironmentFile, string(env)))
}

func (m *machine) thaw(ctx context.Context) error {
	err := errors.Join(m.eachVolume(volume.thaw), m.drives.Resume(ctx), os.WriteFile(group+"/cgroup.freeze", []byte("0"), 0))
	if err != nil || !m.adopted {
		return err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+API+node.EnvironmentPath, nil)
	if err != nil {
		return err
	}
	r.Close = true
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("the sandbox server did not take its new environment: %s", res.Status)
	}
	m.adopted = false
	return nil
}
