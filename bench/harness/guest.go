package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"agentdrive/metaserver/meta"
)

const (
	// untrustedTarget is a drive that is mounted with an untrusted token.
	untrustedTarget = "untrusted3"
	// remoteUntrustedTarget is such a drive with TLS, and without a disk cache.
	remoteUntrustedTarget = "remoteuntrusted3"
	// guestTarget is untrustedTarget with a proxy, so it is mounted as a virtual machine mounts it, but on the host.
	guestTarget = "guest3"
)

// useUntrustedToken makes the mounts of c use an untrusted token instead of the cluster key.
func (c *cluster) useUntrustedToken(file string, labels ...string) error {
	c.mountFlags = append(c.mountFlags, "--token-file", file)
	return c.createUntrustedToken("bench", file, labels...)
}

// createUntrustedToken writes an untrusted token for a drive to file.
func (c *cluster) createUntrustedToken(drive, file string, labels ...string) error {
	labels = append(labels, meta.LabelUntrusted+"=true")
	token, err := output(context.Background(), "", nil, c.commandLine("token", "create", drive, "--labels", strings.Join(labels, ","))...)
	if err != nil {
		return err
	}
	return os.WriteFile(file, token, 0o600)
}

// useProxy starts a proxy, through which the mounts of c then reach the servers.
func (e *environment) useProxy(c *cluster, address string) error {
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
	c.proxyFlags = []string{"--proxy", address} // a mount waits for the proxy to listen
	return nil
}
