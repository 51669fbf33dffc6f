package roles

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/platform"
	"agentdrive/controlplane/replica"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/metaclient"
)

// lockPlane waits briefly, for a process that has just been killed.
func lockPlane(ctx context.Context, d plane.Dir) (*lockfile.Lock, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	lock, err := lockfile.Wait(ctx, filepath.Join(string(d), "lock"))
	if err != nil && ctx.Err() != nil {
		return nil, errs.E("controlplane", errs.Locked, string(d)+" is in use by another control plane", nil).WithHint("give each replica its own --data")
	}
	return lock, err
}

// replicaID identifies a data directory. Only the holder of its lock may be the first caller.
func replicaID(d plane.Dir) (string, error) {
	name := filepath.Join(string(d), "id")
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		b = []byte(strings.ToLower(rand.Text()) + "\n")
		err = atomicfile.Write(name, b)
	}
	return strings.TrimSpace(string(b)), err
}

// hostSite is the site of a replica whose sandboxes run on its own host.
func hostSite(id string) string { return "host/" + id }

// TakeOver makes the control plane that runs on this host with the directory d the leader.
func TakeOver(ctx context.Context, mc *metaclient.Client, d plane.Dir) error {
	id, err := replicaID(d) // the running control plane has written it
	if err != nil {
		return err
	}
	return replica.HandOver(ctx, kernel.NewCluster(mc), id, hostSite(id))
}

func newElection(c ControlPlane, records kernel.Records, log *slog.Logger) (*replica.Election, error) {
	id, err := replicaID(c.Dir)
	if err != nil {
		return nil, err
	}
	host, err := os.Hostname()
	e := &replica.Election{
		Records: records, TakeOver: c.TakeOver, Log: log,
		Self: replica.Member{ID: id, Site: hostSite(id), Host: host, Address: addressOf(c.Peer)},
	}
	if c.Kubernetes != nil {
		e.Self.Site, e.TTL = "kubernetes/"+c.Kubernetes.Namespace, replica.DefaultTTL
	}
	return e, err
}

// runReplica serves a control plane's listeners, and calls lead if it is elected. A
// leader that is replaced returns an error: its process restarts as a follower,
// without anything that it had in memory.
func runReplica(ctx context.Context, c ControlPlane, e *replica.Election, asFollower platform.Config, lead func(context.Context, leadership) error) error {
	on, err := listeners(c, e.Log)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	router, log := replica.NewRouter(e, c.Key), e.Log
	gateway, err := followerGateway(c, e, router, asFollower)
	if err != nil {
		return err
	}
	var reports sync.WaitGroup
	defer reports.Wait()
	serving, served := context.WithCancel(context.WithoutCancel(ctx))
	defer served()
	reports.Go(func() { gateway.Run(serving) })
	serve := func(h http.Handler, list ...net.Listener) {
		for _, l := range list {
			g.Go(func() error { return api.Serve(ctx, l, h, log) })
		}
	}
	if c.Peer != nil {
		peer, err := rpc.ListenMutual(c.Peer, c.Key, c.Key.Public())
		if err != nil {
			return err
		}
		serve(router.Peer(), peer)
	}
	serve(atPublicURL(c.Config.APIURL, router.API()), on.API...)
	serve(router.Gateway(), on.Gateway...)

	control, err := ctl.Listen(c.Dir.Socket(), follower{e}.answer)
	var term *replica.Term
	if err == nil {
		term, err = e.Campaign(ctx)
		err = errors.Join(err, control.Close())
	}
	if err == nil {
		g.Go(func() error { return term.Hold(ctx) })
		err = lead(ctx, leadership{term, router, g, log, e.Stalled})
	} else if ctx.Err() != nil {
		err = nil
	}
	cancel()
	return errors.Join(err, g.Wait())
}

// leadership is what an elected replica has.
type leadership struct {
	term    *replica.Term
	router  *replica.Router
	servers *errgroup.Group
	log     *slog.Logger
	stalled func() bool // see replica.Election
}

// run returns when ctx has ended and the last request has been answered.
func (l leadership) run(ctx context.Context, p *platform.Platform) error {
	l.router.ServeSlots(p.Slots())
	l.router.Lead(p.Handlers())
	err := p.Run(ctx, platform.Listeners{})
	l.term.Resign()
	_ = l.servers.Wait() // runReplica reports it
	return err
}

// follower answers on the control socket until the replica is elected.
type follower struct{ election *replica.Election }

func (f follower) answer(_ context.Context, op string, _ json.RawMessage) (any, error) {
	leader := f.election.Leader()
	if op != plane.OpState || leader.Term == 0 || leader.Member == f.election.Self {
		return nil, errs.E("controlplane", errs.Unavailable, "this control plane is not the leader", nil)
	}
	return plane.State{
		ControlPlane: plane.Part{State: plane.Up, Pid: os.Getpid()},
		Node:         plane.Part{State: plane.Off, Why: "this control plane forwards requests to its leader on " + leader.Host},
	}, nil
}
