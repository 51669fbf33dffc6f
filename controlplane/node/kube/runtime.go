package kube

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path"
	"slices"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"

	"agentdrive/controlplane/internal/worker"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	minMemoryMiB = 64
	dialTimeout  = 3 * time.Second
	deleteLimit  = 25 * time.Second
)

// podRuntime implements node.Runtime, node.Finder, node.Signaler, node.Freezer, node.Saver and node.Machines.
type podRuntime struct{ *Backend }

func (r podRuntime) check(s node.Spec) error {
	unsupported := func(text string) error { return errs.E("", errs.Unsupported, text, nil) }
	switch {
	case s.Nested() && r.VM == nil:
		return unsupported("on Kubernetes only virtual machines (workloads.vm) can be nested; remove --nested, or the label " + node.NestedLabel)
	case s.MemoryMiB < minMemoryMiB:
		return errs.E("", errs.Invalid, "too little memory", nil).WithHint("request at least 64 MiB")
	case s.NetAdmin && (r.NoNetAdmin || r.GVisor):
		return unsupported("network administration is disabled in this cluster; do not enable iptables or tun")
	case s.NetAdmin && r.VM != nil:
		return unsupported("virtual machines lack the kernel modules for iptables and tun; do not enable those")
	case needsOwnRoot(s) && !r.hasOwnRoots():
		return unsupported("storageMb is not available in this cluster, nor is a volume at /; attach a volume at another path")
	case s.From != nil:
		return errors.Join(r.CheckSaved(s.From.Saved), r.checkEgress(s.Egress, s.NetAdmin))
	}
	return r.checkEgress(s.Egress, s.NetAdmin)
}

// Start implements node.Runtime. It continues an interrupted start, and leaves the
// pod of a failed one to Delete.
func (r podRuntime) Start(ctx context.Context, s node.Spec) (node.State, error) {
	if err := r.check(s); err != nil {
		return node.State{}, err
	}
	if r.hibernations.has(s.ID) {
		return r.Find(s.ID)
	}
	r.hibernations.rules.Store(s.ID, s.Egress)
	return r.place(ctx, s)
}

// unfitNode is the failure of a start that may succeed on another node.
type unfitNode struct {
	error
	name string
}

// place tries one node after another.
func (r podRuntime) place(ctx context.Context, s node.Spec) (node.State, error) {
	r.starting.Store(s.ID, true)
	defer r.starting.Delete(s.ID)
	var avoided []string
	var refusal string
	for {
		state, err := r.startPod(ctx, s, avoided)
		if unfit, ok := errors.AsType[unfitNode](err); ok {
			avoided, refusal = append(avoided, unfit.name), fmt.Sprintf("node %s cannot run it (%v), and no other did", unfit.name, unfit.error)
			if err = r.removePod(ctx, s.ID); err == nil {
				continue
			}
		}
		if err != nil && refusal != "" {
			err = errs.E("", errs.Other, refusal, err)
		}
		return state, err
	}
}

func (r podRuntime) startPod(ctx context.Context, s node.Spec, avoided []string) (node.State, error) {
	img, err := r.imageOf(ctx, s)
	if err != nil {
		return node.State{}, err
	}
	p, err := r.pods.get(ctx, s.ID)
	if err == nil && p != nil && p.ended != "" {
		return r.state(p), nil
	}
	if err == nil && p == nil {
		p, err = r.newPod(ctx, s.ID, avoiding(r.podSpec(s, img), avoided))
	}
	if err != nil {
		return node.State{}, err
	}
	p, err = r.awaitContainer(ctx, p, s, len(avoided) > 0)
	switch {
	case p == nil:
		return node.State{}, errs.E("", errs.Unavailable, "its pod was deleted", nil)
	case p.ended != "" || p.container == "":
		return node.State{}, errs.E("", errs.Unavailable, "its pod did not start: "+cmp.Or(p.ended, p.waiting, "it is pending"), err)
	}
	weaker, err := r.boot(ctx, p, s, img)
	if err != nil {
		return node.State{}, r.explainBoot(ctx, p, err)
	}
	state := r.state(p)
	state.Weaker = weaker
	if p.vm { // its node has waited for the API
		return state, nil
	}
	worker.Release(ctx)
	return state, r.awaitAPI(ctx, p)
}

// awaitContainer does not wait for a new node after others have refused the workload.
func (r podRuntime) awaitContainer(ctx context.Context, p *pod, s node.Spec, refused bool) (*pod, error) {
	if s.From != nil && s.From.Own { // requests are waiting
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Minute)
		defer cancel()
	}
	defer worker.ReleaseAfter(ctx, 5*time.Second)() // the pod may be waiting for a node or an image
	return r.pods.await(ctx, p, func(p *pod) bool {
		return p.container != "" || p.ended != "" || p.stuck || refused && p.isUnschedulable()
	})
}

// explainBoot keeps the end of a pod from looking like a lack of support, after which nobody tries again.
func (r podRuntime) explainBoot(ctx context.Context, p *pod, cause error) error {
	if !errs.Is(cause, errs.Unsupported) {
		return cause
	}
	now, err := r.pods.get(ctx, p.id)
	if err == nil && (now == nil || now.uid != p.uid || now.ended != "") {
		err = errs.E("", errs.Unavailable, "its pod ended while it started", nil)
	}
	if err != nil {
		return err
	}
	return cause
}

func (r podRuntime) newPod(ctx context.Context, id string, spec *corev1.Pod) (*pod, error) {
	if err := r.pools.release(ctx, id); err != nil {
		return nil, err
	}
	if err := r.CheckTerm(ctx); err != nil {
		return nil, err
	}
	if p := r.pools.take(ctx, id, spec); p != nil {
		return p, nil
	}
	return r.pods.create(ctx, spec)
}

// prepare does all that must be done to a pod before its workload runs.
func (r podRuntime) prepare(ctx context.Context, p *pod, s node.Spec) (weaker []string, err error) {
	if err := r.pools.confirm(ctx, p, s); err != nil {
		return nil, err
	}
	if weaker, err = r.shield(ctx, p, s); err != nil {
		return nil, err
	}
	if p.vm {
		if err := r.convertImage(ctx, p); err != nil {
			return nil, err
		}
	}
	if s.Egress != nil {
		if err := r.applyEgress(ctx, p, s.Egress); err != nil {
			return nil, err
		}
	}
	unlock, err := r.moving.Lock(ctx, s.ID)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := r.placeVolumes(ctx, p, s); err != nil {
		return nil, err
	}
	if p.vm {
		notes, err := r.startMachine(ctx, p, s)
		return append(weaker, notes...), err
	}
	unsaved, err := r.replaceRoot(ctx, p, s)
	if err != nil {
		return nil, err
	}
	if err := r.attachVolumes(ctx, p, s); err != nil {
		return nil, err
	}
	return append(weaker, unsaved...), r.mountOverlay(ctx, p, s)
}

// boot confirms the term after the pod exists, so the next leader will find the pod.
func (r podRuntime) boot(ctx context.Context, p *pod, s node.Spec, img stored) (weaker []string, err error) {
	var booted bool
	for { // the process may not listen yet
		if err = r.callPod(ctx, p, podinit.OpClaim, podinit.Request{}, &booted); err == nil {
			break
		}
		if now, _ := r.pods.cached(p.id); now != nil && now.ended != "" {
			return nil, errs.E("", errs.Unavailable, "its pod did not start: "+now.ended, nil)
		}
		if errs.Is(err, errs.NotLeader) || retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return nil, errs.E("", errs.Unavailable, "the control plane cannot reach its pod", err)
		}
	}
	if !booted {
		boot := &podinit.Boot{
			Env: slices.Concat([]node.Env{
				{Name: "PATH", Value: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}, {Name: "HOME", Value: "/root"},
				{Name: "HOSTNAME", Value: s.Name}, {Name: "PYTHONPATH", Value: path.Join(node.InsideDir, node.PythonDir)},
			}, r.Env, img.Env, s.Env),
			Work:  node.Work{Command: img.Command, User: img.User, Mounts: s.Mounts, Volumes: s.WritableVolumes(), StdioMCP: s.StdioMCP, GVisor: p.gvisor},
			Grace: s.Grace,
		}
		if p.vm {
			boot = &podinit.Boot{VM: true}
		} else if boot.API, err = resolve(ctx, r.API); err == nil {
			boot.Gateway, err = resolve(ctx, r.Gateway)
		}
		if err == nil {
			weaker, err = r.prepare(ctx, p, s)
		}
		if err == nil {
			err = r.CheckTerm(ctx)
		}
		if err == nil {
			err = r.callPod(ctx, p, podinit.OpBoot, podinit.Request{Boot: boot}, nil)
		}
	}
	r.noteBoot(p, err == nil)
	return weaker, err
}

// resolve looks a Service up for a pod, which does not use the cluster's DNS.
func resolve(ctx context.Context, address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", err
	}
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return "", errs.E("", errs.Unavailable, "cannot resolve "+host, err)
	}
	return net.JoinHostPort(ips[0], port), nil
}

// awaitAPI waits for the first answer of the sandbox API, or for the reason why
// there will be none.
func (r podRuntime) awaitAPI(ctx context.Context, p *pod) error {
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return podinit.Dial(ctx, r.Key, p.key, p.ip, podinit.APIPort) // it accepts once its command is ready
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://sandbox/health", nil)
	for err == nil {
		var res *http.Response
		if res, err = client.Do(req); err == nil {
			return res.Body.Close()
		}
		if now, _ := r.pods.cached(p.id); now == nil {
			break
		} else if now.ended != "" {
			return cmp.Or(node.Refusal(now.ended), error(errs.E("", errs.Unavailable, now.ended, nil)))
		}
		if retry.Sleep(ctx, 100*time.Millisecond) == nil {
			err = nil
		}
	}
	return errs.E("", errs.Unavailable, "its API server is not responding", err)
}

func (b *Backend) callPod(ctx context.Context, p *pod, op string, r podinit.Request, result any) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := podinit.Dial(ctx, b.Key, p.key, p.ip, podinit.ControlPort)
	if err != nil {
		return err
	}
	r.Term = b.Term
	return ctl.Exchange(ctx, conn, "pod "+podPrefix+p.key, op, r, result)
}

// Delete implements node.Runtime. It fails until the pod is gone, which on an
// unreachable node takes an administrator.
func (r podRuntime) Delete(ctx context.Context, id string) error {
	_, unlock := r.hibernations.lock(id)
	defer unlock()
	if err := r.removePod(ctx, id); err != nil {
		return err
	}
	return r.hibernations.discard(ctx, id, r.VM != nil)
}

func (r podRuntime) removePod(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, deleteLimit)
	defer cancel()
	p, err := r.pods.get(ctx, id)
	if err != nil {
		return err
	} else if p == nil {
		return r.pools.release(ctx, id)
	}
	if err := r.CheckTerm(ctx); err != nil {
		return err
	}
	if err := r.pods.delete(ctx, p); err != nil {
		return err
	}
	r.endMachine(ctx, p)
	if p, err := r.pods.await(ctx, p, func(*pod) bool { return false }); err != nil {
		return errs.E("", errs.Timeout, fmt.Sprintf("pod %s%s is still terminating on node %s", podPrefix, p.key, p.node), err)
	}
	r.endOverlay(ctx, p)
	return r.pools.release(ctx, id)
}

func (b *Backend) state(p *pod) node.State {
	st := node.State{ID: p.id, Phase: node.Running, Started: p.started, Isolation: cmp.Or(node.Isolation(b.RuntimeClass), node.IsolationContainer)}
	if p.gvisor {
		st.Isolation = node.IsolationGVisor
	} else if p.vm {
		st.Isolation = node.IsolationVM
	}
	if p.container != "" {
		st.PID = 1 // in its own namespace; the node agent finds the host's
	}
	_, starting := b.starting.Load(p.id)
	switch booted, known := b.bootOf(p); {
	case b.hibernations.has(p.id): // the pod is on its way out or in
	case p.ended != "" && time.Now().After(p.graceEnds):
		st.Phase, st.Reason = node.Failed, p.ended
	case booted:
	case starting:
		st.Phase = node.Starting
	case known || p.container == "":
		st.Phase, st.Reason = node.Failed, "its start was interrupted"
	}
	return st
}

// List implements node.Runtime.
func (r podRuntime) List(context.Context) (states []node.State, err error) {
	listed := map[string]bool{}
	for _, p := range r.pods.all() {
		states, listed[p.id] = append(states, r.state(p)), true
	}
	for _, id := range r.hibernations.ids() {
		if !listed[id] {
			states = append(states, hibernatedState(id))
		}
	}
	return states, nil
}

func (b *Backend) find(id string) (*pod, error) {
	p, _ := b.pods.cached(id)
	if p == nil {
		return nil, errs.E("", errs.NotExist, "workload "+id+" has no pod", nil)
	}
	return p, nil
}

// Find implements node.Finder.
func (r podRuntime) Find(id string) (node.State, error) {
	p, err := r.find(id)
	if err != nil && r.hibernations.has(id) {
		return hibernatedState(id), nil
	} else if err != nil {
		return node.State{}, err
	}
	return r.state(p), nil
}

// Dial implements node.Runtime.
func (r podRuntime) Dial(ctx context.Context, id string) (net.Conn, error) {
	p, err := r.find(id)
	if err != nil {
		return nil, err
	} else if p.container == "" {
		return nil, errs.E("", errs.Unavailable, "the pod of workload "+id+" is not running", nil)
	}
	conn, err := dialAPI(ctx, r.Key, p.key, p.ip)
	if err != nil {
		return nil, err
	}
	return r.pods.bind(conn.(*tls.Conn), p), nil
}

// Signal implements node.Signaler.
func (r podRuntime) Signal(id string, sig syscall.Signal) (n int, err error) {
	switch p, _ := r.pods.cached(id); {
	case p == nil || p.container == "":
	case p.vm:
		ctx, cancel := context.WithTimeout(context.Background(), thawLimit)
		defer cancel()
		request := r.about(p)
		request.Machine.Signal = sig
		err = r.callNode(ctx, p.hostIP, podhost.OpSignal, request, &n)
	default:
		err = r.callPod(context.Background(), p, podinit.OpSignal, podinit.Request{Signal: sig}, &n)
	}
	return n, err
}
