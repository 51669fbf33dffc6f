package network

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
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
// as a reload of nftables.service does. It also turns forwarding on again, which
// `sysctl --system` turns off on some hosts. It returns when ctx ends.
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
		if wasOff, err := enableForwarding(); wasOff {
			log.Warn("another program turned IPv4 forwarding off; turning it on again", "err", err)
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

// EnsureFirewall reinstalls the rules if another program has just removed any. Attach includes it.
func (n *Network) EnsureFirewall() error {
	if _, err := n.ensureRules(); err != nil {
		return fmt.Errorf("reinstall firewall: %w", err)
	}
	return nil
}

// ensureRules reinstalls the table unless every chain has as many rules as were installed.
func (n *Network) ensureRules() (reinstalled bool, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	generation, err := rulesGeneration()
	if err != nil || generation == n.checked {
		return false, err
	}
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
	n.checked = generation
	return false, nil
}

// rulesGeneration returns the kernel's count of changes to any table. It is never 0.
func rulesGeneration() (uint32, error) {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	const headerSize = 4 // struct nfgenmsg
	replies, err := c.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETGEN, Flags: netlink.Request}, Data: make([]byte, headerSize),
	})
	if err != nil {
		return 0, err
	}
	attributes, err := netlink.UnmarshalAttributes(replies[0].Data[headerSize:])
	for _, a := range attributes {
		if a.Type == unix.NFTA_GEN_ID {
			return binary.BigEndian.Uint32(a.Data), nil
		}
	}
	return 0, errors.Join(errors.New("nftables has reported no generation"), err)
}
