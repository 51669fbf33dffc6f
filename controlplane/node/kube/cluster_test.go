package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

const nodeIP = "127.0.0.1"

// cluster is an API server, a registry and one node, all on loopback. The test plays the
// kubelet. Pods run the real podinit; the node's agent only records what it is asked.
type cluster struct {
	*testing.T
	api    *apiServer
	config Config
	agent  *ctl.Server
	conns  sync.Map // to the APIs of pods: net.Conn -> http.ConnState
	delays sync.Map // operation -> a func() that holds up its next reply
	// answerForMachine is called with mu.
	answerForMachine func(ctx context.Context, op string, r podhost.Request) (any, error)

	mu       sync.Mutex
	term     uint64
	calls    []string // of the agent, other than those that change nothing, and boots
	status   podhost.Status
	refusal  error           // of those calls
	frozen   map[string]bool // by UID
	restored []byte          // into the last root
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newCluster(t *testing.T) *cluster {
	t.Parallel()
	c := &cluster{T: t, api: newAPIServer(t), status: podhost.Status{Daemon: 1, Started: 1}, frozen: map[string]bool{}}
	key := trust.New()
	plain, err := net.Listen("tcp", nodeIP+":0")
	check(t, err)
	listener, err := rpc.ListenMutual(plain, key, key.Public())
	check(t, err)
	c.agent = ctl.Serve(listener, c.answerAsAgent)
	t.Cleanup(func() { c.agent.Close() })
	c.config = Config{
		Settings: Settings{
			Namespace: testNamespace, API: "127.0.0.1:7400", Gateway: "127.0.0.1:7401",
			AgentPort: plain.Addr().(*net.TCPAddr).Port, AgentData: "/var/lib/agentdrive",
			Images: map[string]string{"base": pushImage(t)}, RequestPercent: 25,
		},
		Records: kernel.NewMemory(), Key: key, Granter: grantAll{}, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Registries: image.Registries{Transport: new(http.Transport), Keychain: authn.NewMultiKeychain()},
	}
	check(t, c.config.check())
	return c
}

type grantAll struct{}

func (grantAll) Grant(context.Context, node.Spec, node.DriveMount) (node.Grant, error) {
	return node.Grant{}, nil
}

// pushImage starts a registry with one image, and returns its reference.
func pushImage(t *testing.T) string {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(server.Close)
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, Config: v1.Config{Env: []string{"FROM=image"}},
	})
	check(t, err)
	ref, err := name.ParseReference(server.Listener.Addr().String() + "/base:1")
	check(t, err)
	check(t, remote.Write(ref, img))
	return ref.String()
}

func (c *cluster) answerAsAgent(ctx context.Context, op string, args json.RawMessage) (any, error) {
	if wait, found := c.delays.LoadAndDelete(op); found {
		defer wait.(func())()
	}
	var r podhost.Request
	if err := json.Unmarshal(args, &r); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if op == podhost.OpStatus {
		return c.status, nil
	}
	if op == podhost.OpThaw && !c.frozen[r.Pod] {
		return nil, nil
	}
	c.calls = append(c.calls, op+" "+r.Pod)
	if r.Machine.ID != "" {
		return c.answerForMachine(ctx, op, r)
	}
	stream, _ := ctl.StreamOf(ctx)
	switch op {
	case podhost.OpFreeze, podhost.OpPause, podhost.OpThaw:
		c.frozen[r.Pod] = op != podhost.OpThaw
		return true, nil
	case podhost.OpEgress:
		return c.status.Started, c.refusal
	case podhost.OpSave:
		fmt.Fprint(stream, "files of ", r.Pod)
	case podhost.OpRoot:
		c.restored, _ = io.ReadAll(stream)
	}
	return nil, c.refusal
}

// callsFor lists what happened to a pod on its node, in order.
func (c *cluster) callsFor(p *corev1.Pod) (ops []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, call := range c.calls {
		if op, ok := strings.CutSuffix(call, " "+string(p.UID)); ok {
			ops = append(ops, op)
		}
	}
	return ops
}

func (c *cluster) changeNode(change func(*podhost.Status)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(&c.status)
}

// elect starts a leader, and so ends the term of the previous one.
func (c *cluster) elect() (b *Backend, stop func()) {
	c.mu.Lock()
	c.term++
	config := c.config
	config.Term = c.term
	c.mu.Unlock()
	config.CheckTerm = func(context.Context) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.term != config.Term {
			return errs.E("", errs.NotLeader, "deposed", nil)
		}
		return nil
	}
	b, err := connect(c.Context(), config, &rest.Config{Host: c.api.URL})
	check(c.T, err)
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	running.Go(func() { b.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	c.Cleanup(stop)
	_, err = b.Images(ctx) // waits for the registry
	check(c.T, err)
	return b, stop
}

func (c *cluster) eventually(what string, done func() bool) {
	c.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.Fatal("timed out waiting for", what)
		}
	}
}

func (c *cluster) wantError(err error, text string) {
	c.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		c.Errorf("got %v, want an error with %q", err, text)
	}
}

// awaitState waits until a workload has a phase for a reason. The phase "" means that it is not listed.
func (c *cluster) awaitState(b *Backend, id string, phase node.Phase, reason string) {
	c.Helper()
	c.eventually(fmt.Sprintf("%s to be %q: %s", id, phase, reason), func() bool {
		states, err := b.List(c.Context())
		check(c.T, err)
		i := slices.IndexFunc(states, func(s node.State) bool { return s.ID == id })
		if i < 0 {
			return phase == ""
		}
		return states[i].Phase == phase && strings.Contains(states[i].Reason, reason)
	})
}

func workload(id string) node.Spec {
	return node.Spec{ID: id, Workspace: "w", Name: id, Holder: "sandbox:" + id, Image: "base", MemoryMiB: 256}
}

func inBackground(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	return result
}

// beginStart returns once the workload has a pod, which is pending.
func (c *cluster) beginStart(ctx context.Context, b *Backend, s node.Spec) <-chan error {
	c.Helper()
	result := inBackground(func() error {
		_, err := b.Start(ctx, s)
		return err
	})
	c.eventually("the pod of "+s.ID, func() bool { return c.api.pod(s.ID) != nil || len(result) > 0 })
	if c.api.pod(s.ID) == nil {
		c.Fatal(<-result)
	}
	return result
}

// start starts a workload, and returns its pod and what that was booted with.
func (c *cluster) start(b *Backend, s node.Spec) (*corev1.Pod, *podinit.Boot) {
	c.Helper()
	result := c.beginStart(c.Context(), b, s)
	boot := c.runPod(s.ID)
	check(c.T, <-result)
	return c.api.pod(s.ID), <-boot
}

// runPod gives a pod a loopback address of its own. Once booted, its API answers with its ID.
func (c *cluster) runPod(id string) <-chan *podinit.Boot {
	p := c.api.pod(id)
	ip := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), rand.IntN(256), 1+rand.IntN(250))
	listen := func(port int) net.Listener {
		l, err := podinit.Listen(p.Spec.Containers[0].Env[0].Value, fmt.Sprint(ip, ":", port))
		check(c.T, err)
		c.Cleanup(func() { l.Close() })
		return l
	}
	control, api := listen(podinit.ControlPort), listen(podinit.APIPort)
	booted := make(chan *podinit.Boot, 1)
	go func() {
		boot, err := podinit.Await(c.Context(), control)
		if err != nil {
			return
		}
		c.mu.Lock()
		c.calls = append(c.calls, "boot "+string(p.UID))
		c.mu.Unlock()
		booted <- boot
		server := http.Server{
			Handler:   http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, id) }),
			ConnState: func(conn net.Conn, state http.ConnState) { c.conns.Store(conn, state) },
		}
		server.Serve(api)
	}()
	status := containerIn(corev1.ContainerState{Running: new(corev1.ContainerStateRunning)})
	status.PodIP = ip
	c.api.setStatus(id, status)
	return booted
}

func containerIn(state corev1.ContainerState) corev1.PodStatus {
	return corev1.PodStatus{HostIP: nodeIP, ContainerStatuses: []corev1.ContainerStatus{
		{Name: "injected", State: corev1.ContainerState{Terminated: new(corev1.ContainerStateTerminated)}},
		{Name: containerName, ContainerID: "containerd://1", State: state},
	}}
}

func (c *cluster) awaitDeletion(id string) {
	c.Helper()
	c.eventually("the deletion of "+id, func() bool { return c.api.pod(id).DeletionTimestamp != nil })
}
