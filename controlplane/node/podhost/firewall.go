package podhost

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/network"
	"agentdrive/internal/errs"
)

// shield keeps the pod of a process from this node's ports.
func shield(pid int, open []uint16) error {
	if pid == 0 {
		return errs.E("", errs.Unsupported, "the workload does not use the node's kernel", nil)
	}
	pod, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return err
	}
	defer pod.Close()
	return explainFirewall(network.BlockHost(pod, open))
}

func explainFirewall(err error) error {
	if errors.Is(err, unix.EPROTONOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOENT) {
		return errs.E("", errs.Unsupported, "the node's kernel lacks nftables with connection tracking", err)
	}
	return err
}
