package kube

import (
	"context"
	"errors"
	"net"
	"strconv"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/drives"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
)

// lostAfter is how long a node agent must be unreachable before the unflushed
// writes of its workloads are given up. It covers a restart of the agent.
const lostAfter = time.Minute

// nodeState is what the leader knows of a node.
type nodeState struct {
	daemon     int               // for which the drives have been mounted
	failure    map[string]string // of podhost.Status
	hibernated []string          // likewise
	checked    time.Time         // when those were asked for
	// The agent has been unreachable at each attempt between these times.
	firstMiss, lastMiss time.Time
}

// node needs b.mu.
func (b *Backend) node(ip string) *nodeState {
	if b.nodes[ip] == nil {
		b.nodes[ip] = &nodeState{}
	}
	return b.nodes[ip]
}

var errNodeLost = errors.New("the node is lost")

func (b *Backend) callNode(ctx context.Context, ip, op string, r podhost.Request, result any) error {
	conn, err := b.dialNode(ctx, ip)
	if err != nil {
		return err
	}
	r.Term = b.Term
	return ctl.Exchange(ctx, conn, "the agent of node "+ip, op, r, result)
}

func (b *Backend) streamNode(ctx context.Context, ip, op string, r podhost.Request, s ctl.Stream) error {
	conn, err := b.dialNode(ctx, ip)
	if err != nil {
		return err
	}
	r.Term = b.Term
	return ctl.ExchangeStream(ctx, conn, "the agent of node "+ip, op, r, s)
}

// whileAgentRestarts repeats a call that cannot reach its node, until ctx ends.
func whileAgentRestarts(ctx context.Context, call func() error) error {
	for {
		err := call()
		if !errs.Is(err, errs.Unavailable) || errors.Is(err, errNodeLost) || retry.Sleep(ctx, 250*time.Millisecond) != nil {
			return err
		}
	}
}

// about starts a request about a pod.
func (b *Backend) about(p *pod) podhost.Request {
	r := podhost.Request{Pod: p.uid, Container: p.container, GVisor: p.gvisor, Root: podhost.Root{KubeletDir: b.KubeletDir}}
	if p.vm {
		r.Machine.ID = p.id
	}
	return r
}

// dialNode wraps errNodeLost once the node has been unreachable for lostAfter.
func (b *Backend) dialNode(ctx context.Context, ip string) (net.Conn, error) {
	dial, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := rpc.DialMutual(dial, net.JoinHostPort(ip, strconv.Itoa(b.AgentPort)), b.Key, b.Key.Public())
	b.mu.Lock()
	n, now := b.node(ip), time.Now()
	if err == nil || now.Sub(n.lastMiss) > 2*lostAfter { // reconcilers retry at least once a minute
		n.firstMiss, n.lastMiss = now, time.Time{}
	}
	if err != nil {
		n.lastMiss = now
		if now.Sub(n.firstMiss) > lostAfter {
			err = errors.Join(errNodeLost, err)
		}
	}
	b.mu.Unlock()
	if err != nil {
		return nil, errs.E("", errs.Unavailable, "the agent of node "+ip+" does not answer", err)
	}
	return conn, nil
}

// mountTargets shows drives.Drives no process in a machine after its last flush. A drive that was mounted again
// then, as for a new mount daemon, would take writes that end with the machine.
type mountTargets struct{ podRuntime }

func (t mountTargets) Find(id string) (node.State, error) {
	state, err := t.podRuntime.Find(id)
	if p, _ := t.pods.cached(id); p != nil {
		if _, flushed := t.flushed.Load(p.uid); flushed {
			state.PID = 0
		}
	}
	return state, err
}

// remoteMounter implements drives.Mounter with the agents of the pods' nodes.
type remoteMounter struct{ *Backend }

var _ drives.Ensurer = remoteMounter{}

func (m remoteMounter) call(ctx context.Context, op string, r mounter.Request, existed *bool) error {
	p, err := m.find(r.Sandbox)
	if err != nil {
		return err
	}
	if !p.vm { // a guest leaves no mounts behind
		m.mounted.Store(p.id, p)
	}
	request := m.about(p)
	request.Drive = r
	return m.callNode(ctx, p.hostIP, op, request, existed)
}

func at(id, path string) mounter.Request {
	return mounter.Request{Mount: mounter.Mount{Sandbox: id, At: path}}
}

func (m remoteMounter) Mount(ctx context.Context, r mounter.Request) error {
	return m.call(ctx, podhost.OpMount, r, new(bool))
}

func (m remoteMounter) Ensure(ctx context.Context, r mounter.Request) (existed bool, err error) {
	err = m.call(ctx, podhost.OpMount, r, &existed)
	return existed, err
}

func (m remoteMounter) Unmount(ctx context.Context, id string, _ int, path string) error {
	return m.call(ctx, podhost.OpUnmount, at(id, path), new(bool))
}

func (m remoteMounter) Block(ctx context.Context, id string, _ int, path string) error {
	return m.call(ctx, podhost.OpBlock, at(id, path), new(bool))
}

// Release also waits for the last writes of a pod that is gone.
func (m remoteMounter) Release(ctx context.Context, id string, _ int) error {
	p, _ := m.pods.cached(id)
	r := podhost.Request{Drive: at(id, "")}
	if last, ok := m.mounted.Load(id); p == nil && ok {
		p = last.(*pod)
	} else if p == nil || p.hostIP == "" {
		return nil
	} else if p.vm {
		r = m.about(p)
	} else {
		r.Container, r.GVisor = p.container, p.gvisor
		m.mounted.Store(id, p)
	}
	r.Pod = p.uid
	err := m.callNode(ctx, p.hostIP, podhost.OpRelease, r, nil)
	if err != nil && !errors.Is(err, errNodeLost) {
		return err
	}
	if r.Container == "" {
		m.mounted.Delete(id)
	}
	return nil
}

// These serve drives.Drives.Run, whose place Backend.supervise takes.

func (remoteMounter) Start(context.Context) error         { return errors.ErrUnsupported }
func (remoteMounter) Runs(context.Context) (bool, error)  { return false, errors.ErrUnsupported }
func (remoteMounter) Watch(context.Context) (bool, error) { return false, errors.ErrUnsupported }

// agentAnswers reports whether the last attempt has reached a node.
func (b *Backend) agentAnswers(ip string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.node(ip).lastMiss.IsZero()
}
