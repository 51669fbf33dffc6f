//go:build linux

package membercmd

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// grantsRenewed is when every session has got a block grant of the new key, or has expired.
const grantsRenewed = 17 * time.Second

// rotation takes a key file through the stages of trust.Stage.
type rotation struct {
	finish bool

	app  *cli.App
	file string
	key  *trust.Key // as in the file
	meta *metaclient.Client
}

func rotateKeyCommand(in *cli.Input) *cli.Command {
	r := new(rotation)
	return &cli.Command{
		Name: "cluster rotate-key", Run: r.run, Summary: "replace the cluster key while everything keeps running",
		Help: `Changes the key file in steps, and waits after each until all servers use it. Running programs read
their key file again by themselves. If other hosts have the key, copy the file to all of them whenever the command
says so. After a timeout or an interruption, run it again.

At first both keys work. Issue new tokens and S3 keys then, and run the command with --finish to end the old key.
Mounts and volumes that are open at that time keep their tokens.`,
		Flags: []cli.Flag{
			{Name: "finish", To: cli.BoolVar(&r.finish), NoEnv: true, Help: "end the old key, its S3 keys, and its tokens that are not in use"},
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TimeoutFlag("the servers"),
		},
		Examples: []cli.Example{{Line: "agentdrive cluster rotate-key"}, {Line: "agentdrive cluster rotate-key --finish"}},
	}
}

func (r *rotation) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.OperatorDir(in)
	if err != nil {
		return err
	}
	if r.key, err = cli.ClusterKey(in); err != nil {
		return err
	} else if r.key == nil {
		return errs.E("", errs.Refused, "a rotation needs the cluster key", nil).WithHint("pass the key file with --key")
	}
	r.app, r.file = a, cmp.Or(in.Key, d.KeyFile())
	if r.finish && r.key.Stage() != trust.Switched && (r.key.Stage() != trust.Settled || !r.key.Staged()) {
		return errs.E("", errs.Refused, "the new key is not in use yet", nil).WithHint("run the command without --finish first")
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout+grantsRenewed)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		r.meta = c.Metadata()
		if err := r.advance(ctx); err != nil {
			return err
		}
		result := map[string]string{"key": r.file, "stage": "switched"}
		if !r.finish {
			return a.Result(result, "the new key is in use, and the old one still works; issue new tokens and S3 keys, then run the command with --finish")
		}
		result["stage"] = "finished"
		return a.Result(result, "the old key has ended; keep a copy of %s", r.file)
	})
}

func (r *rotation) advance(ctx context.Context) error {
	var m meta.MapReply
	if err := r.meta.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, &m); err != nil {
		return err
	}
	if m.ClusterVersion < meta.GateKeyRotation {
		return errs.E("", errs.Version, "rotating the key while the cluster runs needs cluster version 4", nil).WithHint("upgrade all servers, and run `agentdrive reload`")
	}
	goal := trust.Switched
	if r.finish {
		goal = trust.Settled
	}
	for {
		if err := r.awaitServers(ctx, &m); err != nil || r.key.Stage() == goal {
			return err
		}
		if r.key.Stage() == trust.Switched {
			if err := r.carryMounts(ctx, &m); err != nil {
				return err
			}
		}
		r.key = r.key.NextStage()
		if err := cluster.ReplaceKey(r.file, r.key); err != nil {
			return err
		}
		r.app.Note("changed %s; if other hosts have the key, copy the file to all of them now", r.file)
	}
}

func (r *rotation) carryMounts(ctx context.Context, m *meta.MapReply) error {
	r.app.Note("waiting %v for all mounts to renew their sessions", grantsRenewed)
	if err := retry.Sleep(ctx, grantsRenewed); err != nil {
		return err
	}
	before, err := r.meta.Drives(ctx)
	if err != nil {
		return err
	}
	for _, group := range m.DriveGroups() {
		if err := r.meta.Leader(ctx, group, meta.CallCarryTokens, &meta.GroupCall{Group: group}, &meta.Empty{}); err != nil {
			return err
		}
	}
	after, err := r.meta.Drives(ctx)
	if err != nil {
		return err
	}
	return checkUnmoved(before, after)
}

// checkUnmoved fails if a drive has changed its group, because neither group may have seen its mounts.
func checkUnmoved(before, after []meta.DriveInfo) error {
	groups := map[meta.DriveID]uint32{}
	for _, d := range before {
		groups[d.ID] = d.Group
	}
	for _, d := range after {
		if group, ok := groups[d.ID]; ok && group != d.Group {
			return errs.E("", errs.Busy, fmt.Sprintf("drive %q has just moved to another group", d.Name), nil).WithHint("run the command again")
		}
	}
	return nil
}

// awaitServers waits until every server has the secrets of the file, in the same roles.
func (r *rotation) awaitServers(ctx context.Context, m *meta.MapReply) error {
	lagging := map[string]string{} // addresses by name
	for role, servers := range map[meta.Role][]meta.ServerInfo{meta.MetaServer: m.MetaServers, meta.ChunkServer: m.ChunkServers} {
		for _, s := range servers {
			lagging[meta.ServerRef{Role: role, ID: uint32(s.ID)}.String()] = s.Address
		}
	}
	for {
		var names []string
		for name, address := range lagging {
			asking, cancel := context.WithTimeout(ctx, 2*time.Second)
			held, _ := rpc.Identities(asking, rpc.TCP{}, address, r.key) // one that does not answer lags
			cancel()
			if slices.EqualFunc(held, r.key.Identities(), func(a, b ed25519.PublicKey) bool { return a.Equal(b) }) {
				delete(lagging, name)
			} else {
				names = append(names, name)
			}
		}
		if len(names) == 0 {
			return nil
		}
		if retry.Sleep(ctx, 300*time.Millisecond) != nil {
			slices.Sort(names)
			return errs.E("", errs.Timeout, fmt.Sprintf("these servers are down, too old, or do not have what is in %s: %s", r.file, strings.Join(names, ", ")), nil).
				WithHint("copy the file over their --key files with mode 600, or start, upgrade or remove them; then run the command again")
		}
	}
}
