package cluster

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Roles of servers.
const (
	Metaserver  = "metaserver"
	Chunkserver = "chunkserver"
)

// MaxNodes bounds --nodes: more than this on one machine is a mistake.
const MaxNodes = 9

// MaxGroups bounds the drive groups of a cluster: each costs a log, a store and
// heartbeats on every metaserver.
const MaxGroups = meta.MaxGroups

const configVersion = 1

// Ports are chosen below the kernel's default ephemeral range, so that no
// outgoing connection takes one while the cluster is down.
const (
	firstPort = 20000
	lastPort  = 32000
)

// Config is the content of cluster.json.
type Config struct {
	Version int     `json:"version"`
	Cluster string  `json:"cluster"` // id: 16 bytes in hex
	Nodes   int     `json:"nodes"`
	Groups  int     `json:"groups,omitempty"` // Raft groups that hold drives; 0: one
	Servers []Entry `json:"servers"`
}

// Entry is one server of a Config.
type Entry struct {
	Role    string `json:"role"`
	ID      uint32 `json:"id"`      // from 1 in each role
	Dir     string `json:"dir"`     // relative to the data directory
	Address string `json:"address"` // host:port
}

// Name is the server's name in files and messages, like "metaserver-1".
func (e Entry) Name() string { return e.Role + "-" + strconv.FormatUint(uint64(e.ID), 10) }

// ClusterID decodes the cluster id.
func (c Config) ClusterID() [16]byte {
	var id [16]byte
	_, _ = hex.Decode(id[:], []byte(c.Cluster)) // checked by validate
	return id
}

// Of lists the servers of a role in order of their ids.
func (c Config) Of(role string) []Entry {
	var out []Entry
	for _, e := range c.Servers {
		if e.Role == role {
			out = append(out, e)
		}
	}
	return out
}

// Metaservers lists the addresses of all metaservers.
func (c Config) Metaservers() []string {
	var out []string
	for _, e := range c.Of(Metaserver) {
		out = append(out, e.Address)
	}
	return out
}

// Dir is the path of a data directory.
type Dir string

func (d Dir) join(elem ...string) string {
	return filepath.Join(append([]string{string(d)}, elem...)...)
}

// ConfigFile, Lock, Socket, Logs, Run and Mounts name the parts of the layout.
func (d Dir) ConfigFile() string { return d.join("cluster.json") }

// KeyFile holds the cluster's secret (package trust), for the owner alone.
func (d Dir) KeyFile() string { return d.join("cluster.key") }

// Lock is the lock file of the supervisor and its servers.
func (d Dir) Lock() string { return d.join("supervisor.lock") }

// Run is the directory of pid files and the control socket.
func (d Dir) Run() string { return d.join("run") }

// Socket is the supervisor's control socket.
func (d Dir) Socket() string { return d.join("run", "up.sock") }

// Logs is the directory of log files.
func (d Dir) Logs() string { return d.join("logs") }

// LogOf is the log file of a server, or of "up".
func (d Dir) LogOf(name string) string { return d.join("logs", name+".log") }

// Mounts is the directory of the mount registry.
func (d Dir) Mounts() string { return d.join("mounts") }

// Mounter is the directory of the daemon that serves drives in sandboxes.
func (d Dir) Mounter() string { return d.join("mounter") }

// BlockCache is the file in which mounts cache blocks.
func (d Dir) BlockCache() string { return d.join("cache", "blocks") }

// Images is the directory of the images of sandboxes.
func (d Dir) Images() string { return d.join("images") }

// Sandboxes is the directory of what the agent of this host knows about them.
func (d Dir) Sandboxes() string { return d.join("sandboxes") }

// PidFile is the pid file of a server.
func (d Dir) PidFile(e Entry) string { return d.pidFile(e.Name()) }

func (d Dir) pidFile(name string) string { return d.join("run", name+".pid") }

// Make creates the directories of the layout.
func (d Dir) Make() error {
	_, _ = datadir.HideFromGit(string(d)) // a cluster must also start on a full disk; `up` warns of the failure
	for _, p := range []string{string(d), d.Run(), d.Logs(), d.Mounts(), d.Mounter()} {
		if err := os.MkdirAll(p, 0o700); err != nil {
			return errs.E("cluster", errs.IO, "", err)
		}
	}
	return nil
}

// HintNoCluster is the hint of Load for a directory without a cluster.
const HintNoCluster = "start one with `agentdrive up`, log in to one with `agentdrive login URL`, or select one with --data or --servers"

// Load reads cluster.json. errs.NotExist: no cluster was ever started there.
func Load(d Dir) (Config, error) {
	var c Config
	const remedy = "restore the file from a backup; it lists the servers and contains no drive data"
	err := atomicfile.ReadJSON("cluster", d.ConfigFile(), &c, remedy)
	if errs.Is(err, errs.NotExist) {
		return c, errs.E("cluster", errs.NotExist, "no cluster in "+string(d), nil).WithHint(HintNoCluster)
	}
	if err != nil {
		return c, err
	}
	if c.Version > configVersion {
		return c, errs.E("cluster", errs.Version,
			fmt.Sprintf("%s has format version %d, but this binary supports up to %d", d.ConfigFile(), c.Version, configVersion), nil).
			WithHint("use the newer agentdrive that wrote it")
	}
	if why := c.flaw(); why != "" {
		return c, errs.E("cluster", errs.Corrupt, d.ConfigFile()+": "+why, nil).WithHint(remedy)
	}
	return c, nil
}

func (c Config) flaw() string {
	id, err := hex.DecodeString(c.Cluster)
	switch {
	case c.Version < 1:
		return "no version"
	case err != nil || len(id) != 16:
		return "cluster id is not 16 bytes in hex"
	case c.Nodes < 1 || len(c.Servers) != 2*c.Nodes:
		return fmt.Sprintf("%d servers for %d nodes", len(c.Servers), c.Nodes)
	}
	seen := map[string]bool{}
	for _, e := range c.Servers {
		_, _, err := net.SplitHostPort(e.Address)
		switch {
		case e.Role != Metaserver && e.Role != Chunkserver:
			return "unknown role " + strconv.Quote(e.Role)
		case e.ID == 0 || seen[e.Name()]:
			return "missing or duplicate server ID: " + e.Name()
		case !filepath.IsLocal(e.Dir):
			return "directory of " + e.Name() + " is outside the data directory"
		case err != nil:
			return "address of " + e.Name() + " is not host:port"
		}
		seen[e.Name()] = true
	}
	return ""
}

// loadOrCreate returns the cluster of d, made for nodes and groups if there is
// none. 0 takes what is there, or one.
func loadOrCreate(d Dir, nodes, groups int) (Config, error) {
	if err := MakeKey(d.KeyFile()); err != nil && !errs.Is(err, errs.Exist) {
		return Config{}, err
	}
	c, err := Load(d)
	if err == nil {
		if err = checkNodes(d, c, nodes); err == nil && groups != 0 && groups != max(c.Groups, 1) {
			err = errs.E("cluster", errs.Refused, fmt.Sprintf("%s was created with --groups %d, not %d", d, max(c.Groups, 1), groups), nil).
				WithHint("start it without --groups, or use another --data directory for a new cluster")
		}
		return c, err
	}
	if !errs.Is(err, errs.NotExist) {
		return c, err
	}
	if c, err = newConfig(max(nodes, 1)); err != nil {
		return c, err
	}
	c.Groups = groups
	return c, c.store(d)
}

func checkNodes(d Dir, c Config, nodes int) error {
	if nodes == 0 || nodes == c.Nodes {
		return nil
	}
	return errs.E("cluster", errs.Refused, fmt.Sprintf("%s was created with --nodes %d, not %d", d, c.Nodes, nodes), nil).
		WithHint(fmt.Sprintf("start it with --nodes %d (or without --nodes), or use another --data directory for a new cluster", c.Nodes))
}

func newConfig(nodes int) (Config, error) {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		return Config{}, errs.E("cluster", errs.IO, "random id", err)
	}
	c := Config{Version: configVersion, Cluster: hex.EncodeToString(id[:]), Nodes: nodes}
	ports, err := freePorts(2 * nodes)
	if err != nil {
		return Config{}, err
	}
	for _, role := range []string{Metaserver, Chunkserver} {
		for i := range nodes {
			e := Entry{Role: role, ID: uint32(i + 1), Address: net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[0]))}
			e.Dir = e.Name()
			ports = ports[1:]
			c.Servers = append(c.Servers, e)
		}
	}
	return c, nil
}

// freePorts finds n ports of the loopback interface that nobody listens on.
func freePorts(n int) ([]int, error) {
	var ports []int
	taken := map[int]bool{}
	for try := 0; len(ports) < n; try++ {
		if try > 100*n {
			return nil, errs.E("cluster", errs.Unavailable, fmt.Sprintf("no free port in %d-%d", firstPort, lastPort), nil)
		}
		r, err := rand.Int(rand.Reader, big.NewInt(lastPort-firstPort))
		if err != nil {
			return nil, errs.E("cluster", errs.IO, "random port", err)
		}
		port := firstPort + int(r.Int64())
		if taken[port] {
			continue
		}
		l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
		if err != nil {
			continue // in use
		}
		l.Close()
		taken[port] = true
		ports = append(ports, port)
	}
	return ports, nil
}

func (c Config) store(d Dir) error {
	return atomicfile.WriteJSON(d.ConfigFile(), c)
}

// Peer is another server of the cluster.
type Peer struct {
	ID      uint32
	Address string // host:port
}

// ServerConfig says how to start one server.
type ServerConfig struct {
	Role    string   // Metaserver or Chunkserver
	ID      uint32   // from 1, unique in its role
	Cluster [16]byte // id of the cluster; zero: take the directory's, or the peers'
	Data    string   // the server's own directory
	Listen  string   // host:port
	KeyFile string   // of the cluster; "": the copy in Data
	Peers   []Peer   // all metaservers; for a metaserver, itself among them
	Copies  int      // copies of each block that new drives keep: 3 or 1
	Groups  int      // Raft groups that hold drives; 0: one
	Log     io.Writer

	Join       bool   // a metaserver joins the cluster of Peers, which need not name it
	Rack, Zone string // failure domains of a chunkserver
	Advertise  string // host:port that others dial; "": Listen

	LogLevel  string // debug, info, warn or error
	LogFormat string // text or json
}
