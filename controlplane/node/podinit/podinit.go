// Package podinit is how the control plane starts a workload in a pod. The pod's
// first process runs nothing until it is sent a Boot, which it accepts once. So
// secrets stay out of the Kubernetes API, volumes are mounted first, and a pod that
// a deposed leader creates too late does no harm.
//
// Both ports of a pod use TLS. The client proves the cluster key, and the pod a
// key of its own, so that another pod with the same address cannot pass for it.
//
// This package is not a supported API.
package podinit

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

// Ports of a pod.
const (
	APIPort     = 7402 // the sandbox API
	ControlPort = 7403
)

// Operations of the control port. Each takes a Request.
const (
	OpClaim  = "claim"  // -> whether it has booted; it then refuses earlier terms
	OpBoot   = "boot"   // does nothing the second time
	OpSignal = "signal" // -> as node.Signaler
)

// Command is the command line of a pod's first process.
var Command = []string{node.InsideDir + "/" + node.CurrentProgram, "pod-init"}

const (
	// KeyVariable holds the result of Credential.
	KeyVariable = "_AGENTDRIVE_POD"
	// WarmVariable, if it is set, has a pod wait for its Boot without a limit.
	WarmVariable = "_AGENTDRIVE_WARM"
	// Abandoned is the reason with which a pod ends that nobody has booted.
	Abandoned = "no control plane started this pod"

	bootLimit   = 10 * time.Minute
	lingerLimit = 30 * time.Second // covers a change of leader
)

// Request is the argument of all operations.
type Request struct {
	Term   uint64
	Boot   *Boot          `json:",omitempty"`
	Signal syscall.Signal `json:",omitempty"`
}

// Boot describes what runs in a pod.
type Boot struct {
	Env  []node.Env // later entries win
	Work node.Work
	// API and Gateway are the control plane's addresses on the pod network.
	API, Gateway string
	// Grace is as in node.Spec.
	Grace time.Duration `json:",omitempty"`
	// VM means that the node's agent runs the workload in a virtual machine, so the rest is unused.
	VM bool `json:",omitempty"`

	claimed chan struct{}
}

// Linger returns once ctx has ended, and no leader has claimed the pod for a while. A leader goes on
// claiming an evicted pod until its virtual machine has left. Nobody claims that of a node which was given up.
func (b *Boot) Linger(ctx context.Context) {
	<-ctx.Done()
	for {
		select {
		case <-b.claimed:
		case <-time.After(lingerLimit):
			return
		}
	}
}

func secret(cluster *trust.Key, id string) []byte {
	return append(cluster.LastingCode("pod-1", []byte(id)), cluster.LastingCode("pod-2", []byte(id))...)
}

// Credential lets a pod prove that it is the workload id, and recognize the cluster.
// It gives no access to the pod or to the cluster.
func Credential(cluster *trust.Key, id string) string {
	return hex.EncodeToString(append(secret(cluster, id), cluster.Public()...))
}

// Dial connects to a port of the pod of workload id.
func Dial(ctx context.Context, cluster *trust.Key, id, ip string, port int) (net.Conn, error) {
	key, err := trust.FromSecret(secret(cluster, id))
	if err != nil {
		return nil, err
	}
	return rpc.DialMutual(ctx, net.JoinHostPort(ip, strconv.Itoa(port)), cluster, key.Public())
}

// Listen opens a port for Dial.
func Listen(credential, address string) (net.Listener, error) {
	b, err := hex.DecodeString(credential)
	if err != nil || len(b) != trust.SecretSize+ed25519.PublicKeySize {
		return nil, errs.E("pod-init", errs.Usage, "this internal command runs only in the pod of a workload", err)
	}
	key, err := trust.FromSecret(b[:trust.SecretSize])
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return rpc.ListenMutual(l, key, b[trust.SecretSize:])
}

type server struct {
	boot    chan *Boot
	claimed chan struct{}

	mu     sync.Mutex
	term   uint64
	booted bool
}

// Await serves the control port on l for the life of the process, and returns the
// first Boot.
func Await(ctx context.Context, l net.Listener) (*Boot, error) {
	s := &server{boot: make(chan *Boot, 1), claimed: make(chan struct{}, 1)}
	ctl.Serve(l, s.answer)
	var abandoned <-chan time.Time
	if os.Getenv(WarmVariable) == "" {
		abandoned = time.After(bootLimit)
	}
	select {
	case b := <-s.boot:
		b.claimed = s.claimed
		return b, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-abandoned:
		return nil, errors.New(Abandoned)
	}
}

func (s *server) answer(_ context.Context, op string, args json.RawMessage) (any, error) {
	var r Request
	if err := json.Unmarshal(args, &r); err != nil {
		return nil, errs.E("pod-init", errs.Invalid, "arguments", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Term < s.term {
		return nil, errs.E("", errs.NotLeader, fmt.Sprintf("leader term %d has ended", r.Term), nil)
	}
	switch s.term = r.Term; {
	case op == OpClaim:
		select {
		case s.claimed <- struct{}{}:
		default:
		}
		return s.booted, nil
	case op == OpBoot && r.Boot != nil:
		if !s.booted {
			s.booted = true
			s.boot <- r.Boot
		}
		return nil, nil
	case op == OpSignal && os.Getpid() == 1: // otherwise it would see processes of others
		return signalAll(r.Signal)
	}
	return nil, errs.E("pod-init", errs.Unsupported, "control operation "+op, nil)
}

func signalAll(sig syscall.Signal) (n int, err error) {
	entries, err := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil && pid > 1 && syscall.Kill(pid, sig) == nil {
			n++
		}
	}
	return n, err
}
