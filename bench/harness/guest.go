package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"agentdrive/metaserver/meta"
)

// guestTarget is a drive that is mounted as a virtual machine mounts it, but on the host.
const guestTarget = "guest3"

// mountAsGuest makes the mounts of c use a proxy and an untrusted token instead of the cluster key.
func (e *environment) mountAsGuest(t *target, c *cluster) error {
	token, err := output(context.Background(), "", nil, c.commandLine("token", "create", "bench", "--labels", meta.LabelUntrusted+"=true")...)
	if err != nil {
		return err
	}
	tokenFile, address := t.dir+".token", "unix:"+t.dir+".sock"
	if err := os.WriteFile(tokenFile, token, 0o600); err != nil {
		return err
	}
	var stderr bytes.Buffer
	proxy := command(context.Background(), c.commandLine("proxy", "--listen", address)...)
	proxy.Stderr, proxy.SysProcAttr.Pdeathsig = &stderr, syscall.SIGTERM
	if err := proxy.Start(); err != nil {
		return err
	}
	e.undo = append(e.undo, func() error {
		unmounted := c.run("down", "--force") // the mounts flush through the proxy
		if err := errors.Join(proxy.Process.Signal(syscall.SIGTERM), proxy.Wait()); err != nil {
			return errors.Join(unmounted, fmt.Errorf("proxy: %w: %s", err, &stderr))
		}
		return unmounted
	})
	c.mountFlags = []string{"--proxy", address, "--token-file", tokenFile} // a mount waits for the proxy to listen
	return nil
}
