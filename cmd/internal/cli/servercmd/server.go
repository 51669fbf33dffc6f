//go:build linux

package servercmd

import (
	"cmp"
	"context"
	"encoding/hex"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/procs"
)

// abandonedExit is the exit code of a server whose supervisor was killed.
const abandonedExit = cli.ExitFailed

type serverOptions struct {
	listen, advertise, cluster, peers string
	zone, rack                        string
	id, copies, groups                int
	join, joinIfUnlisted              bool
	metaservers                       []string
}

func metaserverCommand(in *cli.Input) *cli.Command {
	o := new(serverOptions)
	return &cli.Command{
		Name: "metaserver", Run: o.runMetaserver, Daemon: true, NewData: true, Summary: "run a metadata server",
		Help: `Runs until SIGTERM. Give every metadata server the same --peers list, including itself; the list
forms the cluster on first start. Three servers tolerate one failure, and five tolerate two. To add a server to
a running cluster, start it with --join, a new --id and an empty directory; it votes once it has caught up.

All servers share a key file, created by "agentdrive key", which authenticates them and encrypts traffic between
hosts (TLS).`,
		Flags: append([]cli.Flag{
			{Name: "peers", To: cli.StringVar(&o.peers), Value: "ID=HOST:PORT,...", Help: "all metadata servers; a list without IDs is numbered from 1 in order"},
			{Name: "join", To: cli.BoolVar(&o.join), Help: "join the running cluster of the servers in --peers instead of forming one"},
			{Name: "join-if-unlisted", To: cli.BoolVar(&o.joinIfUnlisted), Help: "act as with --join if --peers has no server of this --id, so that all can share their flags"},
			{Name: "copies", To: cli.IntVar(&o.copies), Value: "N", Default: "3", Help: "copies of each block in a new cluster: 3 or 1"},
			{
				Name: "groups", To: cli.IntVar(&o.groups), Value: "N", Default: "1",
				Help: "least number of Raft groups to spread drives over; the cluster adds more as they fill",
			},
		}, o.serverFlags(in)...),
		Examples: []cli.Example{{
			Line: "agentdrive metaserver --data /srv/ad/meta --listen ms1:7001 --id 1 " +
				"--peers 1=ms1:7001,2=ms2:7001,3=ms3:7001 --key /etc/agentdrive.key",
		}},
	}
}

func (o *serverOptions) runMetaserver(ctx context.Context, a *cli.App, in *cli.Input) error {
	procs.RaiseSessionPriority() // a starved server misses heartbeats
	c, err := o.serverConfig(a, in, cluster.Metaserver)
	if err != nil {
		return err
	}
	if c.Join = o.join || o.joinIfUnlisted && isUnlisted(o.peers, c.ID); !c.Join {
		c.Peers, err = metaPeers(o.peers, c.ID, c.Address())
	} else if o.peers == "" {
		err = cli.Usage("--join needs --peers, the addresses of the cluster's metadata servers").WithHint("for example --peers ms1:7001,ms2:7001")
	} else {
		c.Peers, err = cli.ParseServerList("--peers", o.peers)
	}
	if err != nil {
		return err
	}
	for _, p := range c.Peers {
		if c.Advertise != "" && p.ID == c.ID && p.Address != c.Advertise {
			return cli.Usage("--advertise is %s, but --peers lists this server as %s", c.Advertise, p.Address).WithHint("use the advertised addresses in --peers")
		}
	}
	if c.Copies = o.copies; c.Copies != 1 && c.Copies != 3 {
		return cli.Usage("--copies is %d, but must be 3 or 1", c.Copies)
	}
	if c.Groups = o.groups; c.Groups < 1 || c.Groups > cluster.MaxGroups {
		return cli.Usage("--groups is %d, but must be from 1 to %d", c.Groups, cluster.MaxGroups)
	}
	return serve(ctx, a, in, c)
}

// isUnlisted reports whether a valid list of metadata servers lacks one.
func isUnlisted(list string, id uint32) bool {
	peers, err := cli.ParseServerList("--peers", list)
	for i, p := range peers {
		if cmp.Or(p.ID, uint32(i+1)) == id {
			return false
		}
	}
	return err == nil && len(peers) > 0
}

func chunkserverCommand(in *cli.Input) *cli.Command {
	o := new(serverOptions)
	return &cli.Command{
		Name: "chunkserver", Run: o.runChunkserver, Daemon: true, NewData: true, Summary: "run a chunk server",
		Help: "Joins the cluster of the metadata servers in --peers and runs until SIGTERM. " +
			"A new server receives its share of the existing blocks. The copies of a block are spread over zones, then racks, then hosts.",
		Flags: append([]cli.Flag{
			{Name: "peers", To: cli.AddressesVar(&o.metaservers), Value: "HOST:PORT,...", Help: "metadata servers, as HOST:PORT or ID=HOST:PORT"},
		}, o.serverFlags(in)...),
		Examples: []cli.Example{{
			Line: "agentdrive chunkserver --data /srv/ad/chunk --listen cs1:7002 --id " +
				"1 --peers ms1:7001,ms2:7001,ms3:7001 --key /etc/agentdrive.key",
		}},
	}
}

func (o *serverOptions) runChunkserver(ctx context.Context, a *cli.App, in *cli.Input) error {
	c, err := o.serverConfig(a, in, cluster.Chunkserver)
	if err != nil {
		return err
	}
	for _, addr := range o.metaservers {
		c.Peers = append(c.Peers, cluster.Peer{Address: addr})
	}
	if len(c.Peers) == 0 {
		return cli.Usage("a chunk server needs --peers, the addresses of the metaservers").WithHint("for example --peers ms1:7001,ms2:7001,ms3:7001")
	}
	return serve(ctx, a, in, c)
}

// serve runs a server until ctx ends or its supervisor does.
func serve(ctx context.Context, a *cli.App, in *cli.Input, c cluster.ServerConfig) error {
	cluster.WatchParent(in.ParentFD, func() { os.Exit(abandonedExit) })
	return a.Deps.Run(ctx, c)
}

func (o *serverOptions) serverConfig(a *cli.App, in *cli.Input, role string) (cluster.ServerConfig, error) {
	c := cluster.ServerConfig{
		Role: role, Listen: o.listen, Advertise: o.advertise, KeyFile: in.Key, Copies: 3, Log: a.Stderr,
		LogLevel: in.LogLevel, LogFormat: a.LogFormat(), Rack: o.rack, Zone: o.zone,
	}
	id := o.id
	switch {
	case c.Listen == "":
		return c, cli.Usage("a server needs --listen, an address that the other servers can reach").WithHint("for example --listen " + role[:4] + "1:7001")
	case cluster.Wildcard(c.Advertise) || strings.HasSuffix(c.Advertise, ":0"):
		return c, cli.Usage("--advertise is %s, but must be a host and port that others can dial", c.Advertise)
	case id == 0:
		return c, cli.Usage("a server needs --id, a number that is unique within its role").WithHint("for example --id 1; the ID is permanent")
	case id > math.MaxUint32:
		return c, cli.Usage("--id is %d, but must be at most %d", id, uint32(math.MaxUint32))
	}
	c.ID = uint32(id)
	if v := o.cluster; v != "" {
		b, err := hex.DecodeString(v)
		if err != nil || len(b) != len(c.Cluster) {
			return c, cli.Usage("--cluster is %q, but must be %d bytes in hex", v, len(c.Cluster))
		}
		copy(c.Cluster[:], b)
	}
	var err error
	if c.Data, err = filepath.Abs(in.Data); err != nil {
		return c, cli.Usage("--data: %v", err)
	}
	return c, nil
}

// metaPeers parses the --peers of the metadata server with the given ID and
// listen address. A list without IDs is numbered by position, from 1.
func metaPeers(text string, self uint32, listen string) ([]cluster.Peer, error) {
	const hint = "pass the same list to every server, for example --peers 1=ms1:7001,2=ms2:7001,3=ms3:7001"
	if text == "" {
		return nil, cli.Usage("a metadata server needs --peers, the list of all metadata servers").WithHint(hint)
	}
	peers, err := cli.ParseServerList("--peers", text)
	if err != nil {
		return nil, err
	}
	byPosition := peers[0].ID == 0
	for i, peer := range peers {
		switch {
		case byPosition != (peer.ID == 0):
			return nil, cli.Usage("--peers must give an ID for every server or for none").WithHint(hint)
		case slices.ContainsFunc(peers[:i], func(p cluster.Peer) bool { return p.Address == peer.Address }):
			return nil, cli.Usage("--peers lists %s twice", peer.Address).WithHint(hint)
		case byPosition && peer.Address == listen && uint32(i+1) != self:
			return nil, cli.Usage("--id is %d, but %s is entry %d of --peers", self, listen, i+1).WithHint(hint)
		case byPosition:
			peers[i].ID = uint32(i + 1)
		}
	}
	if !slices.ContainsFunc(peers, func(p cluster.Peer) bool { return p.ID == self }) {
		return nil, cli.Usage("--peers does not name this server (ID %d)", self).WithHint(hint)
	}
	return peers, nil
}

func (o *serverOptions) serverFlags(in *cli.Input) []cli.Flag {
	return []cli.Flag{
		in.DataFlag(),
		{Name: "listen", To: cli.AddressVar(&o.listen), Value: "HOST:PORT", Help: "address to listen on"},
		{
			Name: "advertise", To: cli.AddressVar(&o.advertise), Value: "HOST:PORT",
			Help: "address at which clients and other servers reach this one, if it is not --listen",
		},
		{Name: "id", To: cli.IntVar(&o.id), Value: "N", Help: "permanent server ID, from 1, unique within the role"},
		{Name: "key", To: cli.StringVar(&in.Key), Value: "FILE", Help: "cluster key file, the same on all servers (default: the copy saved in the data directory)"},
		{Name: "cluster", To: cli.StringVar(&o.cluster), Value: "ID", Help: "expected cluster ID, in hex (default: from the data directory or the peers)"},
		in.LogLevelFlag(), in.ParentFlag(),
		{Name: "zone", To: cli.StringVar(&o.zone), Value: "NAME", Help: "the zone that this server is in"},
		{Name: "rack", To: cli.StringVar(&o.rack), Value: "NAME", Help: "the rack that this server is in, unique across zones"},
	}
}
