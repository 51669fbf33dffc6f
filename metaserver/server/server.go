// Package server runs metadata groups: it connects the pure core of each with
// Raft, the store, the network and the clock.
//
// A Server is one process's part in the cluster: a replica of group 0 and of the drive
// groups that are placed on it (placement.go). Clients
// speak to the leader of their drive's group over a stream of frames (streams.go);
// administrators and chunk servers use the calls in admin.go; servers ask each other
// for their terms (peers.go). Leaders run background maintenance (background.go).
package server

import (
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"agentdrive/internal/clock"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/formation"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/internal/layout"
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

// Server is one process's metadata service.
type Server struct {
	cfg        Config
	root       *host      // the replica of group 0, the cluster group
	replicas   replicaSet // with root
	peers      *peers
	reserve    *disk.Reserve
	holds      holds
	diffs      pagedDiffs
	chunks     *members.Registry
	ctx        context.Context
	stop       context.CancelFunc
	background sync.WaitGroup

	failed   chan struct{}
	failOnce sync.Once

	// logsClosedUntil is the monotonic time until which a snapshot keeps write logs closed.
	logsClosedUntil atomic.Int64
	closingLogs     sync.Map // the ids of the drives that may have no write log for now

	placed   atomic.Bool    // the directory has placedName
	placing  sync.WaitGroup // the loop that starts and deletes replicas
	progress atomic.Pointer[placementProgress]
	surveyed atomic.Pointer[layout.Cluster] // nil unless this server leads group 0

	formationStored atomic.Bool
	refusals        refusals
	directory       meta.Directory
	started         time.Time

	removalMu sync.Mutex // held from checking the removal of a metadata server until it is recorded

	formatMu      sync.Mutex // guards markedVersion and the FORMAT file; leaf
	markedVersion meta.ClusterVersion

	closeOnce sync.Once
	closeErr  error // result of the first Close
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
	known, err := formation.Load(cfg.Dir)
	if err != nil {
		return nil, err
	}
	cfg.Mux.SetFormation(known)
	s := &Server{cfg: cfg, failed: make(chan struct{}), peers: newPeers(rpc.Secured{Network: cfg.Network, Key: cfg.Key})}
	s.reserve = disk.NewReserve(cfg.Dir, store.WorkingSpace)
	if err := s.reserve.Ensure(); err != nil {
		return nil, err
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.chunks = members.New(rpc.Secured{Network: cfg.Network, Server: cfg.Key.Public()}.Dial)
	s.started = cfg.Clock.Now()
	s.placed.Store(placed)
	s.progress.Store(&placementProgress{})
	if err := s.openReplicas(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if s.directory, err = identifyDirectory(cfg.Dir); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.formationStored.Store(!known.IsZero())
	s.register(gs)
	s.background.Go(s.watchSpace)
	if err := s.startMaintenance(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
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
	return errors.Join(append(all, s.chunks.Close(), s.peers.close())...)
}

func (s *Server) clusterHex() string { return hex.EncodeToString(s.cfg.Cluster[:]) }
