package kube

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/rest"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/controlplane/node/drives"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/internal/pool"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/internal/retry"
	"agentdrive/internal/trust"
	"agentdrive/volumes"
)

// Config configures a Backend.
type Config struct {
	Settings
	Records kernel.Records
	// Term is the leader's, and CheckTerm confirms it; see package replica.
	Term       uint64
	CheckTerm  func(context.Context) error
	Key        *trust.Key
	Catalog    *volumes.Catalog
	Memories   node.StateStore // to which the nodes hibernate sandboxes
	Regions    region.Regions
	Registries image.Registries
	Env        []node.Env // of every workload; its image and Spec override it
	NoNetAdmin bool
	Granter    node.Granter
	Event      func(node.Spec, string)
	Log        *slog.Logger
}

// Backend is the node.Agent of a Kubernetes cluster.
type Backend struct {
	*agent.Agent
	Config
	Drives *drives.Drives

	pods         *pods
	version      string // of the first listing
	catalog      *catalog
	placements   *kernel.Collection[placement, struct{}]
	pools        pools
	hibernations *hibernations
	starting     sync.Map // IDs whose Start is in flight
	mounted      sync.Map // ID -> the *pod in which drives were last mounted
	// moving, by ID, keeps a workload's volumes and overlay where they are during a fold. It is taken first.
	moving keylock.Locks[string]
	// These are by pod UID.
	frozen       sync.Map // pods that may be frozen
	freezerLocks sync.Map // -> *sync.Mutex; see lockFreezer
	saving       sync.Map // true during a Save or a fold; false after it, until the pod is thawed
	rules        sync.Map // -> *podRules
	flushed      sync.Map // evicted machines whose last flush has begun

	mu    sync.Mutex            // guards what follows; a leaf
	nodes map[string]*nodeState // by IP address
	boots map[string]bootState  // by pod UID; absent if the pod has not been asked
}

// bootState says whether a pod had booted at some time.
type bootState struct {
	done  bool
	asked time.Time
}

func (b *Backend) bootOf(p *pod) (done, known bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	boot, known := b.boots[p.uid]
	return boot.done, known
}

func (b *Backend) noteBoot(p *pod, done bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.boots[p.uid].done {
		b.boots[p.uid] = bootState{done, time.Now()}
	}
}

// Open connects to the cluster in which this process runs.
func Open(ctx context.Context, c Config) (*Backend, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return nil, errs.E("", errs.Usage, "--kubernetes works only in a pod with a service account", err)
	}
	return connect(ctx, c, config)
}

func connect(ctx context.Context, c Config, config *rest.Config) (_ *Backend, err error) {
	b := &Backend{
		Config: c, nodes: map[string]*nodeState{}, boots: map[string]bootState{},
		placements: kernel.NewCollection[placement, struct{}](c.Records, "pod-volumes"),
		catalog:    &catalog{records: imageRecords(c.Records), from: c.Registries, ready: make(chan struct{})},
	}
	if b.pods, err = newPods(config, c.Namespace); err != nil {
		return nil, err
	}
	b.pools = pools{b, kernel.NewCollection[claim, struct{}](c.Records, "pod-claims")}
	if err := b.pools.load(ctx); err != nil {
		return nil, err
	}
	if b.hibernations, err = loadHibernations(ctx, c.Records, c.Memories); err != nil {
		return nil, err
	}
	if b.version, err = b.pods.list(ctx); err != nil {
		return nil, err
	}
	b.Drives, err = drives.New(drives.Config{
		Records: c.Records, Mounter: remoteMounter{b}, Sandboxes: mountTargets{podRuntime{b}}, Granter: c.Granter, Log: c.Log, Event: c.Event,
	})
	b.Agent = agent.New(podRuntime{b}, b.Drives, b.catalog)
	b.UseVolumes(remoteVolumes{b})
	b.UseOverlays(remoteOverlays{b})
	if c.VM != nil {
		b.UseHibernation(c.VM.delay)
	}
	return b, err
}

const superviseEvery = time.Second

// Run follows pods and nodes until ctx ends.
func (b *Backend) Run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { b.pods.follow(ctx, b.version, b.Log) })
	work.Go(func() { b.catalog.share(ctx, b.Settings.Images, b.prePull, b.Log) })
	work.Go(func() { pool.Keep(ctx, b.pools, b.Pools, superviseEvery, b.Log) })
	work.Go(func() { b.pools.watchBlocked(ctx) })
	var busy sync.Map
	unlessBusy := func(key string, f func()) {
		if _, taken := busy.LoadOrStore(key, true); !taken {
			work.Go(func() {
				defer busy.Delete(key)
				f()
			})
		}
	}
	for ok := true; ok; ok = retry.Sleep(ctx, superviseEvery) == nil {
		byNode, known := map[string][]*pod{}, map[string]bool{}
		for _, p := range b.pods.all() {
			known[p.uid] = true
			if p.hostIP != "" {
				byNode[p.hostIP] = append(byNode[p.hostIP], p)
			}
			if p.vm {
				unlessBusy(p.uid, func() { podRuntime{b}.tend(ctx, p) })
			}
			if p.vm && time.Now().Before(p.graceEnds) { // see podinit.Boot.Linger; a failure is repeated
				unlessBusy("claim "+p.uid, func() { _ = b.callPod(ctx, p, podinit.OpClaim, podinit.Request{}, nil) })
			}
		}
		b.forgetOthers(known)
		for ip, pods := range byNode {
			unlessBusy(ip, func() { b.supervise(ctx, ip, pods) })
		}
	}
}

// forgetOthers drops what is known about pods that are gone.
func (b *Backend) forgetOthers(uids map[string]bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for uid, boot := range b.boots {
		if !uids[uid] && time.Since(boot.asked) > time.Minute {
			delete(b.boots, uid)
			b.frozen.Delete(uid)
			b.freezerLocks.Delete(uid)
			b.saving.Delete(uid)
			b.rules.Delete(uid)
			b.flushed.Delete(uid)
		}
	}
}

// supervise adopts the pods of one node, and mounts their drives again if its
// mount daemon is a new one.
func (b *Backend) supervise(ctx context.Context, ip string, pods []*pod) {
	each := func(f func(*pod) error) error {
		var g errgroup.Group
		g.SetLimit(32)
		for _, p := range pods {
			g.Go(func() error { return f(p) })
		}
		return g.Wait()
	}
	asked := time.Now()
	status, err := b.nodeStatus(ctx, ip)
	b.mu.Lock()
	n := b.node(ip)
	previous := n.daemon
	if err == nil {
		n.failure, n.hibernated, n.checked = status.Failure, status.Hibernated, asked
	}
	b.mu.Unlock()
	_ = each(func(p *pod) error { return b.adopt(ctx, p) }) // a pod that does not answer is asked again
	if err == nil {
		if err := each(func(p *pod) error { return b.mend(ctx, p, status) }); err != nil {
			b.Log.Warn("cannot thaw a pod, or restore its network rules; will retry", "node", pods[0].node, "err", err)
		}
	}
	if err != nil || status.Daemon == 0 || status.Daemon == previous {
		return
	}
	restore := b.Drives.Remount
	if previous == 0 {
		restore = b.Drives.Restore
	}
	if err := each(func(p *pod) error { return restore(ctx, p.id) }); err != nil {
		b.Log.Warn("failed to mount some drives; will retry", "node", pods[0].node, "err", err)
		_ = retry.Sleep(ctx, 5*time.Second)
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	n.daemon = status.Daemon
}

func (b *Backend) nodeStatus(ctx context.Context, ip string) (status podhost.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	err = b.callNode(ctx, ip, podhost.OpStatus, podhost.Request{}, &status)
	return status, err
}

// mend thaws a container that is evicted, so that it gets its SIGTERM, or that a failed Save has left paused.
func (b *Backend) mend(ctx context.Context, p *pod, status podhost.Status) error {
	ctx, cancel := context.WithTimeout(ctx, thawLimit)
	defer cancel()
	saving, wasSaved := b.saving.Load(p.uid)
	if p.ended != "" && !p.vm && !wasSaved && b.mayBeFrozen(p) || saving == false {
		if err := b.thaw(ctx, p); err != nil {
			return err
		}
		b.saving.CompareAndDelete(p.uid, false)
	}
	return b.restoreEgress(ctx, p, status.Started)
}

// adopt learns whether an earlier leader has booted a pod, which it may have left frozen, and
// removes one that it created too late.
func (b *Backend) adopt(ctx context.Context, p *pod) error {
	if strings.Contains(p.ended, podinit.Abandoned) {
		return b.pods.delete(ctx, p)
	}
	if _, known := b.bootOf(p); known || p.container == "" { // an evicted one still needs its SIGTERM
		return nil
	}
	if _, starting := b.starting.Load(p.id); !starting {
		limited, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		_ = b.thaw(limited, p) // the pod's answer shows whether it runs
	}
	var booted bool
	err := b.callPod(ctx, p, podinit.OpClaim, podinit.Request{}, &booted)
	if err == nil {
		b.noteBoot(p, booted)
	}
	return err
}
