package roles

import (
	"crypto/ed25519"
	"io"
	"log/slog"
	"net"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node/kube"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/trust"
	"agentdrive/volumes"
)

// ControlPlane says how to run one.
type ControlPlane struct {
	Data cluster.Dir
	Dir  plane.Dir // in Data
	// StableDir is Dir for the files that only this process opens; see datadir.Pin.
	StableDir string
	Config    plane.Config
	Servers   []string // metaservers of the cluster
	Key       *trust.Key
	KeyFile   string // of Key, for volume daemons
	// API and Gateway are where it answers; they are closed at its end.
	API, Gateway net.Listener
	// APITLS and GatewayTLS are optional, and do not speak TLS yet.
	APITLS, GatewayTLS net.Listener
	// Kubernetes, if set, runs workloads as pods.
	Kubernetes *kube.Settings
	// Peer is optional, and receives the requests that other replicas forward.
	Peer      net.Listener
	TakeOver  bool // see replica.Election
	LogLevel  string
	LogFormat string
	Log       io.Writer

	guest string // Runner.Guest
}

// MounterConfig says what the mount daemon of this host's sandboxes needs.
type MounterConfig struct {
	Dir       string   // its own, in the data directory
	Servers   []string // metaservers
	Key       *trust.Key
	CacheFile string // of the block cache on disk
	CacheSize int64  // see fuseclient.DiskCache
	KeepFree  int    // likewise
	Memory    int    // 0: derived from the host
	Log       io.Writer
	LogLevel  string
	Keeper    *keeper.Link
}

// NodeAgent says how to run the agent of a Kubernetes node.
type NodeAgent struct {
	Data                      cluster.Dir
	Cluster                   volumes.Config
	KeyFile, Listen, Launcher string
	Settings                  string // directory of builds.json and kubernetes.json
	Log                       *slog.Logger
}

// ProxyConfig says how to run a proxy.
type ProxyConfig struct {
	Listen         string
	Servers        []string          // metaservers
	Cluster        ed25519.PublicKey // identity that they must prove
	MaxConnections int
	Metrics        string // address, or ""
	Log            io.Writer
	LogLevel       string
	LogFormat      string
}
