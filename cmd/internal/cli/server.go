//go:build linux

package cli

import (
	"cmp"
	"context"
	"encoding/hex"
	"math"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/cluster"
)

// abandonedExit is the exit code of a server whose supervisor was killed.
const abandonedExit = ExitFailed

type serverOptions struct {
	listen, advertise, cluster, peers string
	zone, rack                        string
	id, copies, groups                int
	join, joinIfUnlisted              bool
	metaservers                       []string
}

func (o *serverOptions) runMetaserver(ctx context.Context, a *App, in *Input) error {
	c, err := o.serverConfig(a, in, cluster.Metaserver)
	if err != nil {
		return err
	}
	if c.Join = o.join || o.joinIfUnlisted && isUnlisted(o.peers, c.ID); !c.Join {
		c.Peers, err = metaPeers(o.peers, c.ID, c.Address())
	} else if o.peers == "" {
		err = usage("--join needs --peers, the addresses of the cluster's metadata servers").WithHint("for example --peers ms1:7001,ms2:7001")
	} else {
		c.Peers, err = parseServerList("--peers", o.peers)
	}
	if err != nil {
		return err
	}
	for _, p := range c.Peers {
		if c.Advertise != "" && p.ID == c.ID && p.Address != c.Advertise {
			return usage("--advertise is %s, but --peers lists this server as %s", c.Advertise, p.Address).WithHint("use the advertised addresses in --peers")
		}
	}
	if c.Copies = o.copies; c.Copies != 1 && c.Copies != 3 {
		return usage("--copies is %d, but must be 3 or 1", c.Copies)
	}
	if c.Groups = o.groups; c.Groups < 1 || c.Groups > cluster.MaxGroups {
		return usage("--groups is %d, but must be from 1 to %d", c.Groups, cluster.MaxGroups)
	}
	return a.serve(ctx, in, c)
}

// isUnlisted reports whether a valid list of metadata servers lacks one.
func isUnlisted(list string, id uint32) bool {
	peers, err := parseServerList("--peers", list)
	for i, p := range peers {
		if cmp.Or(p.ID, uint32(i+1)) == id {
			return false
		}
	}
	return err == nil && len(peers) > 0
}

func (o *serverOptions) runChunkserver(ctx context.Context, a *App, in *Input) error {
	c, err := o.serverConfig(a, in, cluster.Chunkserver)
	if err != nil {
		return err
	}
	for _, addr := range o.metaservers {
		c.Peers = append(c.Peers, cluster.Peer{Address: addr})
	}
	if len(c.Peers) == 0 {
		return usage("a chunk server needs --peers, the addresses of the metaservers").WithHint("for example --peers ms1:7001,ms2:7001,ms3:7001")
	}
	return a.serve(ctx, in, c)
}

// serve runs a server until ctx ends or its supervisor does.
func (a *App) serve(ctx context.Context, in *Input, c cluster.ServerConfig) error {
	cluster.WatchParent(in.parentFD, func() { os.Exit(abandonedExit) })
	return a.Deps.Run(ctx, c)
}

func (o *serverOptions) serverConfig(a *App, in *Input, role string) (cluster.ServerConfig, error) {
	c := cluster.ServerConfig{
		Role: role, Listen: o.listen, Advertise: o.advertise, KeyFile: in.key, Copies: 3, Log: a.Stderr,
		LogLevel: in.logLevel, LogFormat: a.logFormat(), Rack: o.rack, Zone: o.zone,
	}
	id := o.id
	switch {
	case c.Listen == "":
		return c, usage("a server needs --listen, an address that the other servers can reach").WithHint("for example --listen " + role[:4] + "1:7001")
	case cluster.Wildcard(c.Advertise) || strings.HasSuffix(c.Advertise, ":0"):
		return c, usage("--advertise is %s, but must be a host and port that others can dial", c.Advertise)
	case id == 0:
		return c, usage("a server needs --id, a number that is unique within its role").WithHint("for example --id 1; the ID is permanent")
	case id > math.MaxUint32:
		return c, usage("--id is %d, but must be at most %d", id, uint32(math.MaxUint32))
	}
	c.ID = uint32(id)
	if v := o.cluster; v != "" {
		b, err := hex.DecodeString(v)
		if err != nil || len(b) != len(c.Cluster) {
			return c, usage("--cluster is %q, but must be %d bytes in hex", v, len(c.Cluster))
		}
		copy(c.Cluster[:], b)
	}
	var err error
	if c.Data, err = filepath.Abs(in.data); err != nil {
		return c, usage("--data: %v", err)
	}
	return c, nil
}
