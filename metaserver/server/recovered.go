package server

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/store"
)

// A recovered replica leads without asking anyone, and Recover cannot know whether another
// survivor was recovered too. So the replica stays closed until group 0 has accepted it.

const callAcceptRecovery = "AcceptRecovery" // recoveryClaim -> meta.Empty; leader of group 0

// recoveryClaim asks to change meta.GroupPlacement.Recovery from Previous to ID.
type recoveryClaim struct {
	Group        uint32
	Previous, ID uint64
}

// claimFile holds a replica's recoveryClaim until it is accepted.
func claimFile(dir string, group uint32) string {
	return filepath.Join(dir, groupDir(group), "RECOVERED")
}

func awaitsAcceptance(dir string, group uint32) bool {
	_, err := os.Stat(claimFile(dir, group))
	return !errors.Is(err, fs.ErrNotExist)
}

// markRecovered writes a claim for each drive group, based on the survivor's copy of group 0.
func markRecovered(dir string, root kv.View, groups []uint32) error {
	l, err := state.Layout(root)
	for _, group := range groups {
		if err == nil && l != nil && group != 0 {
			claim, _ := json.Marshal(recoveryClaim{group, l.Of(group).Recovery, rand.Uint64()}) // numbers only
			err = store.WriteFileAtomic(claimFile(dir, group), claim)
		}
	}
	return err
}

// resumeRecovered starts a recovered replica if group 0 accepts it, or sets it aside if the
// group works without it. Otherwise it stays where it is, since it may be the only one.
func (p *placer) resumeRecovered(ctx context.Context, group uint32) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if leader, err := p.router.leaderAddress(ctx, group); err == nil {
		if _, err := p.router.members(ctx, group); err != nil {
			return err
		}
		aside, err := setAside(p.cfg.Dir, group)
		if err == nil {
			p.cfg.Log.Warn("a recovered replica is not used, because its group has another leader", "group", group, "leader", leader, "kept", aside,
				"hint", "it may be the newer one; keep it until `agentdrive status` is healthy without `accept-rollback`")
		}
		return err
	}
	name := claimFile(p.cfg.Dir, group)
	var claim recoveryClaim
	if b, err := os.ReadFile(name); err != nil {
		return err
	} else if err := json.Unmarshal(b, &claim); err != nil {
		return errs.E("", errs.Corrupt, name, err)
	}
	if err := p.router.callGroup(ctx, 0, callAcceptRecovery, &claim, &meta.Empty{}); err != nil {
		return err
	}
	if err := errors.Join(os.Remove(name), disk.OS{}.SyncDir(filepath.Dir(name))); err != nil {
		return err
	}
	return p.startReplica(group, nil)
}
