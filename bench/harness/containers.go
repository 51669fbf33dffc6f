package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"agentdrive/fuseclient/mountd"
	"agentdrive/fuseclient/mounter"
	"agentdrive/metaserver/meta"
)

// hasContainers reports whether the further mounts of a built-in drive are made as those of containers are.
func hasContainers(name string) bool { return strings.HasPrefix(name, "containers") }

// containerMounts mounts a drive through the host's daemon for sandboxes, which serves all its mounts.
// Each is in a mount namespace of its own, and a symbolic link leads there.
type containerMounts struct {
	daemon *mounter.Client
	token  string

	mu         sync.Mutex           // guards namespaces; leaf
	namespaces map[string]*exec.Cmd // the process that holds each, by the path of its link
}

// useContainers starts the daemon as the control plane does, with a keeper.
func (e *environment) useContainers(c *cluster) error {
	token, err := output(context.Background(), "", nil, c.commandLine("token", "create", "bench")...)
	if err != nil {
		return err
	}
	c.containers = &containerMounts{
		daemon: &mounter.Client{Dir: filepath.Join(c.data, "mounter")}, token: strings.TrimSpace(string(token)), namespaces: map[string]*exec.Cmd{},
	}
	return e.startHelper(command(context.Background(), c.commandLine("mounter", "--ready-fd", "1")...))
}

func (m *containerMounts) checkDaemon() error {
	if m.daemon.PID() == 0 {
		return errors.New("the daemon of the containers' mounts has ended")
	}
	return nil
}

// metrics returns the sums over all mounts.
func (m *containerMounts) metrics(ctx context.Context) ([]mountd.Metric, error) {
	samples, err := m.daemon.Metrics(ctx)
	if err != nil {
		return nil, err
	}
	return mountd.Metrics(samples), m.checkDaemon()
}

func (m *containerMounts) mount(link string) error { return m.mountDrive(link, "bench", m.token) }

func (m *containerMounts) mountDrive(link, drive, token string) error {
	if err := m.checkDaemon(); err != nil {
		return err
	}
	holder := command(context.Background(), "sleep", "infinity")
	holder.SysProcAttr.Unshareflags, holder.SysProcAttr.Pdeathsig = syscall.CLONE_NEWNS, syscall.SIGKILL
	if err := holder.Start(); err != nil {
		return err
	}
	m.mu.Lock()
	m.namespaces[link] = holder
	m.mu.Unlock()
	mount := mounter.Mount{Sandbox: link, At: link + ".mount", Drive: drive, Path: "/", Mode: meta.ReadWrite}
	err := m.daemon.Mount(context.Background(), mounter.Request{Mount: mount, PID: holder.Process.Pid, Token: token, Workspace: "default"})
	if err == nil {
		err = os.Symlink(fmt.Sprint("/proc/", holder.Process.Pid, "/root", mount.At), link)
	}
	if err != nil {
		return errors.Join(err, m.unmount(link))
	}
	return nil
}

func (m *containerMounts) unmount(link string) error {
	m.mu.Lock()
	holder := m.namespaces[link]
	delete(m.namespaces, link)
	m.mu.Unlock()
	err := errors.Join(os.RemoveAll(link), holder.Process.Kill())
	_ = holder.Wait() // it was killed
	return errors.Join(err, m.daemon.Release(context.Background(), link, 0))
}
