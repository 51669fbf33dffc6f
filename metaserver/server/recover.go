package server

import (
	"fmt"
	"path/filepath"
	"strings"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
)

// Recover makes a stopped server the only member of all groups. Nothing changes unless it
// has them all and confirm accepts the loss of the other members. After an interruption it
// can be repeated. Only Dir, ID and Log of cfg are used.
func Recover(cfg Config, confirm func(others []consensus.Peer) error) error {
	cfg.setDefaults()
	if err := checkFormat(cfg.Dir); err != nil {
		return err
	}
	r := recovery{cfg, disk.NewReserve(cfg.Dir, store.WorkingSpace)}
	if err := r.reserve.Ensure(); err != nil {
		return err
	}
	// Group 0 stays open, which keeps the server from starting, and changes last.
	err := r.with(0, func(root *consensus.Survivor) error {
		groups, err := r.driveGroups(root)
		if err != nil {
			return err
		}
		var others []consensus.Peer
		for _, m := range root.Members {
			if m.ID != cfg.ID {
				others = append(others, m.Peer)
			}
		}
		if err := confirm(others); err != nil {
			return err
		}
		for _, id := range groups {
			if err := r.with(id, (*consensus.Survivor).ContinueAlone); err != nil {
				return err
			}
		}
		return root.ContinueAlone()
	})
	switch errs.KindOf(err) {
	case errs.NotExist:
		return r.lacks([]string{groupDir(0)})
	case errs.Locked:
		return errs.E("", errs.Locked, "the metadata server in "+cfg.Dir+" is running", nil).WithHint("stop it first")
	}
	return err
}

type recovery struct {
	cfg     Config
	reserve *disk.Reserve
}

func (r recovery) with(id uint32, use func(*consensus.Survivor) error) error {
	return consensus.WithSurvivor(consensus.Config{
		Group: id, ID: r.cfg.ID, Dir: filepath.Join(r.cfg.Dir, groupDir(id)), Log: r.cfg.Log, Reserve: r.reserve, Applier: &state.Machine{Group: id},
	}, use)
}

// driveGroups lists those that the server has, and fails if the cluster uses any other.
func (r recovery) driveGroups(root *consensus.Survivor) (groups []uint32, err error) {
	var inUse uint32
	err = root.Preview(func(v kv.View) error {
		m, formed, err := state.ReadMap(v)
		if err == nil && !formed {
			return r.lacks([]string{groupDir(0)})
		}
		inUse = m.Cluster.Groups
		return err
	})
	if err != nil {
		return nil, err
	}
	var missing []string
	for id := uint32(1); id <= inUse || hasGroup(r.cfg.Dir, id); id++ {
		switch err := r.with(id, func(*consensus.Survivor) error { return nil }); {
		case err == nil:
			groups = append(groups, id)
		case !errs.Is(err, errs.NotExist):
			return nil, err
		case id <= inUse:
			missing = append(missing, groupDir(id))
		}
	}
	if len(missing) > 0 {
		return nil, r.lacks(missing)
	}
	return groups, nil
}

func (r recovery) lacks(groups []string) error {
	return errs.E("", errs.Refused, fmt.Sprintf("metaserver-%d lacks the data of %s", r.cfg.ID, strings.Join(groups, ", ")), nil).
		WithHint("run this on a server that has all groups, start a majority of the servers on their own directories, or restore a backup into a new cluster")
}
