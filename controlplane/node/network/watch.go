package network

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"agentdrive/internal/retry"
)

// recheckInterval bounds the time between checks when no notification arrives.
const recheckInterval = 5 * time.Second

// Watch reinstalls the firewall whenever another program removes rules from it,
// as a reload of nftables.service does. It returns when ctx ends.
func (n *Network) Watch(ctx context.Context, log *slog.Logger) {
	for {
		err := n.watch(ctx, log)
		if ctx.Err() != nil {
			return
		}
		log.Error("cannot maintain the sandbox firewall; will retry", "err", err)
		_ = retry.Sleep(ctx, time.Second)
	}
}

func (n *Network) watch(ctx context.Context, log *slog.Logger) error {
	changes, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{Groups: 1 << (unix.NFNLGRP_NFTABLES - 1)})
	if err != nil {
		return err
	}
	defer changes.Close()
	defer context.AfterFunc(ctx, func() { changes.Close() })()
	for {
		reinstalled, err := n.ensureRules()
		if err != nil {
			return err
		}
		if reinstalled {
			log.Warn("another program removed or changed the sandbox firewall; reinstalled it", "table", n.table().Name)
		}
		_ = n.setDockerException(true) // Docker may have started since; Check shows whether the host needs it
		n.probed.Store(false)
		if err := changes.SetReadDeadline(time.Now().Add(recheckInterval)); err != nil {
			return err
		}
		// Any notification triggers a check, and so does an overflow of the queue.
		if _, err := changes.Receive(); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, unix.ENOBUFS) {
			return err
		}
	}
}

// ensureRules reinstalls the table unless every chain has as many rules as were installed.
func (n *Network) ensureRules() (reinstalled bool, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return false, err
	}
	defer c.CloseLasting()
	for chain, want := range n.ruleCounts {
		if rules, err := c.GetRules(n.table(), &nftables.Chain{Name: chain}); err != nil || len(rules) != want {
			return true, n.install(n.cfg)
		}
	}
	return false, nil
}
