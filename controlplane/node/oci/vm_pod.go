package oci

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/controlplane/node/network"
)

// Pod is a Kubernetes pod whose network namespace and cgroup a virtual machine shares.
type Pod struct {
	PID       int    // of a process in it
	Cgroup    string // relative to the root of each hierarchy
	Resolvers []netip.Addr
}

func (c Config) podOf(id string) *Pod {
	if c.VM == nil || c.VM.Pod == nil {
		return nil
	}
	return c.VM.Pod(id)
}

func (c Config) cgroupOf(id string) string {
	if p := c.podOf(id); p != nil {
		return path.Join(p.Cgroup, "vm")
	}
	return path.Join("/", cgroupParent, id)
}

// enter moves a thread of thread.Run to the pod's network. runc inherits it, because it cannot join
// a namespace that the machine's user namespace does not own.
func (p *Pod) enter(spaces *namespaces) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", p.PID))
	if err != nil {
		return err
	}
	spaces.net.Close()
	spaces.net = ns
	if err := network.GuardGuest(ns); err != nil {
		return err
	}
	return unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
}

// adapt also keeps a machine from inheriting the agent's protection against a lack of memory.
func (p *Pod) adapt(s *specs.Spec) error {
	s.Linux.Namespaces = slices.DeleteFunc(s.Linux.Namespaces, func(n specs.LinuxNamespace) bool { return n.Type == specs.NetworkNamespace })
	s.Linux.Sysctl = nil
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/oom_score_adj", p.PID))
	if err != nil {
		return err
	}
	score, err := strconv.Atoi(strings.TrimSpace(string(text)))
	s.Process.OOMScoreAdj = &score
	return err
}

// RelayToGuest passes connections on to the API of the guest in this pod. It does not return.
func RelayToGuest(l net.Listener) { relay(l, "tcp", vminit.API, maxHostConns) }
