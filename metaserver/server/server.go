// Package server runs metadata groups: it connects the pure core of each with
// Raft, the store, the network and the clock.
//
// A Server is one process's part in the cluster: a replica of group 0 and of the drive groups
// that are placed on it. It only connects the parts that DESIGN.md lists (server.go), routes
// calls to them (admin.go), and runs their background work (background.go).
//
// This package is not a supported API.
package server

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"

	"agentdrive/internal/clock"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/consensus"
	"agentdrive/replication/members"
	"agentdrive/replication/store"
)

// Policy is how many copies of a block there are.
type Policy struct {
	Copies    int // R
	Quorum    int // W: durable before a block is published
	MinCopies int // fewer live members than this: writes wait
}

// JoinState says how a server came to be a member of its cluster.
type JoinState uint8

// Join states.
const (
	Founder JoinState = iota // it forms the cluster with Config.Peers
	Joining                  // it waits to be added by meta.CallJoin
	Joined                   // it is a voter of group 0, and of every group unless there is a layout
)

// Config of a Server.
type Config struct {
	ID      uint32
	Cluster [16]byte
	Key     *trust.Key       // the cluster's; required
	Dir     string           // data directory, locked by the caller
	Addr    string           // by which others reach this server
	Peers   []consensus.Peer // the founders; for a server that joins, addresses that override stored ones
	Join    JoinState
	Groups  uint32      // drive groups; default 1
	Policy  Policy      // default 3, 2, 2
	Network rpc.Network // without protection: the Key adds it
	Mux     *rpc.Mux    // with the same Key
	Version string
	Log     *slog.Logger
	Clock   clock.Clock      // default clock.Real
	TTL     time.Duration    // session lifetime; default 15 s
	Tuning  consensus.Tuning // of Raft
	Metrics *obs.Registry    // nil: nothing is measured

	// Zone, Rack and Host are the failure domains over which a group's replicas are spread.
	Zone, Rack, Host string

	// MaxClusterVersion keeps the cluster at or below a version; default
	// meta.MaxClusterVersion.
	MaxClusterVersion meta.ClusterVersion

	// AwaitChunkServers makes a new cluster serve drives and records only once Policy.MinCopies chunk
	// servers have joined: see meta.MapReply.Unconfirmed.
	AwaitChunkServers bool

	// Recoveries gets the calls of `cluster recover`, which are refused if it is nil or full. The
	// receiver closes the server, calls ApplyRecovery, and opens the server again.
	Recoveries chan<- *meta.RecoverCall

	CompactionInterval time.Duration // between rounds of compaction; default 10 s
	FreeGrace          time.Duration // from freeing a block to deleting it; default 30 s
}

func (c *Config) setDefaults() {
	if c.MaxClusterVersion == 0 {
		c.MaxClusterVersion = meta.MaxClusterVersion
	}
	if c.CompactionInterval <= 0 {
		c.CompactionInterval = compactionInterval
	}
	if c.FreeGrace <= 0 {
		c.FreeGrace = freeGrace
	}
	if c.Groups == 0 {
		c.Groups = 1
	}
	if c.Policy == (Policy{}) {
		c.Policy = Policy{Copies: 3, Quorum: 2, MinCopies: 2}
	}
	if c.Log == nil {
		c.Log = slog.Default()
	}
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	if c.TTL == 0 {
		c.TTL = 15 * time.Second
	}
}

// Server is one process's metadata service. It connects the parts, and starts and stops them.
type Server struct {
	cfg        *Config
	dir        *dataDir
	background *background
	stop       context.CancelFunc // of background
	chunks     *members.Registry
	holds      *holds
	replicas   *replicaSet
	router     *router

	incarnation  *incarnationKeeper
	upgrader     *upgrader
	balancer     *balancer
	placer       *placer
	placing      sync.WaitGroup // the placer's loop, which starts and deletes replicas
	metaMembers  *metaMembers
	chunkMembers *chunkMembers
	floods       *floodExchange
	writeLogs    *writeLogService
	snapshots    *snapshotService
	drives       *driveService
	moves        *moveService
	status       *statusService

	failed   chan struct{}
	failOnce sync.Once

	closeOnce sync.Once
	closeErr  error // result of the first Close
}

// newServer connects the parts. Each depends only on those before it.
func newServer(cfg *Config) *Server {
	ctx, stop := context.WithCancel(context.Background())
	bg, dir := &background{ctx: ctx, clock: cfg.Clock}, &dataDir{path: cfg.Dir, reserve: disk.NewReserve(cfg.Dir, store.WorkingSpace)}
	replicas := &replicaSet{cfg: cfg, dir: dir, byGroup: map[uint32]*host{}}
	router := &router{cfg: cfg, background: bg, replicas: replicas, peers: newPeers(rpc.Secured{Network: cfg.Network, Key: cfg.Key})}
	s := &Server{cfg: cfg, dir: dir, background: bg, stop: stop, holds: new(holds), replicas: replicas, router: router, failed: make(chan struct{})}
	s.chunks = members.New(rpc.Secured{Network: cfg.Network, Server: cfg.Key.Public()}.Dial)
	s.incarnation = &incarnationKeeper{cfg: cfg, background: bg, replicas: replicas, router: router}
	s.upgrader = &upgrader{cfg: cfg, dir: dir, replicas: replicas, router: router}
	s.balancer = &balancer{cfg: cfg, background: bg, replicas: replicas, router: router}
	s.placer = &placer{cfg: cfg, dir: dir, replicas: replicas, router: router, holds: s.holds, startReplica: s.startReplica}
	s.placer.progress.Store(&placementProgress{})
	s.metaMembers = &metaMembers{cfg: cfg, background: bg, replicas: replicas, router: router, balancer: s.balancer}
	s.chunkMembers = &chunkMembers{cfg: cfg, replicas: replicas, router: router}
	s.floods = &floodExchange{replicas: replicas, router: router}
	s.writeLogs = &writeLogService{replicas: replicas, background: bg}
	s.snapshots = &snapshotService{replicas: replicas, writeLogs: s.writeLogs, diffs: pagedDiffs{clock: cfg.Clock}}
	checker := &driveChecker{replicas: replicas, router: router, lost: map[meta.DriveID]string{}}
	s.drives = &driveService{replicas: replicas, router: router, checker: checker, upgrader: s.upgrader, balancer: s.balancer, snapshots: s.snapshots, writeLogs: s.writeLogs}
	s.moves = &moveService{replicas: replicas, router: router, writeLogs: s.writeLogs}
	s.status = &statusService{cfg: cfg, dir: dir, replicas: replicas, balancer: s.balancer, checker: checker, refusals: &s.chunkMembers.refusals}
	return s
}

// Open starts every group and registers the services on gs. The caller serves
// gs and the mux, and calls Close before it stops them.
func Open(cfg Config, gs grpc.ServiceRegistrar) (*Server, error) {
	cfg.setDefaults()
	if cfg.Key == nil {
		return nil, errs.E("metaserver.open", errs.Invalid, "no cluster key", nil)
	}
	if err := checkFormat(cfg.Dir); err != nil {
		return nil, err
	}
	placed, err := checkReplicas(&cfg)
	if err != nil {
		return nil, err
	}
	s := newServer(&cfg)
	s.dir.placed.Store(placed)
	if err := s.start(gs); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) start(gs grpc.ServiceRegistrar) (err error) {
	if err := s.incarnation.load(); err != nil {
		return err
	}
	if err := s.dir.reserve.Ensure(); err != nil {
		return err
	}
	if err := s.openReplicas(); err != nil {
		return err
	}
	if s.dir.identity, err = identifyDirectory(s.cfg.Dir); err != nil {
		return err
	}
	s.register(gs)
	s.background.Go(func() { s.dir.watchSpace(s.background.ctx, s.cfg.Log) })
	s.background.Go(func() { s.dir.watchdog.Run(s.background.ctx, s.cfg.Dir, s.cfg.Log) })
	return s.startMaintenance()
}

// Close stops the groups. Clients find another server. Calling it again
// returns the first result.
func (s *Server) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

func (s *Server) close() error {
	s.stop()
	s.placing.Wait()
	var all []error
	for _, h := range s.replicas.all() {
		all = append(all, h.shutDown())
	}
	s.background.Wait()
	return errors.Join(append(all, s.chunks.Close(), s.router.peers.close())...)
}

func (c *Config) clusterHex() string { return hex.EncodeToString(c.Cluster[:]) }

// NewClusterID makes the id of a new cluster.
func NewClusterID() (id [16]byte, err error) {
	if _, err = rand.Read(id[:]); err != nil {
		err = errs.E("cluster.id", errs.IO, "no randomness", err)
	}
	return id, err
}

// Failed is closed when a group stopped itself; Err tells why. The process
// should end and be started again.
func (s *Server) Failed() <-chan struct{} { return s.failed }

// Err tells why a group stopped itself.
func (s *Server) Err() error {
	for _, h := range s.replicas.all() {
		if err := h.group.Err(); err != nil {
			return errs.E("group", errs.Other, fmt.Sprintf("group %d stopped", h.id), err)
		}
	}
	return nil
}
