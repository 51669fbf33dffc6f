package server

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
)

// LogEnd is the last entry of a survivor's log.
type LogEnd struct {
	Group       uint32
	Term, Index uint64
}

// Recover makes a stopped server the only member of some groups, or of all if none is named.
// Nothing changes unless it has them all and confirm accepts the loss of the other members.
// After an interruption it can be repeated. Only Dir, ID and Log of cfg are used.
func Recover(cfg Config, groups []uint32, confirm func(others []consensus.Peer, logs []LogEnd) error) error {
	return withRecovery(cfg, len(groups) > 0, func(r recovery, root *consensus.Survivor) (err error) {
		if len(groups) == 0 {
			if groups, err = r.driveGroups(root); err != nil {
				return err
			}
			groups = append(groups, 0)
		}
		each := func(use func(*consensus.Survivor) error) error {
			for _, id := range slices.Backward(slices.Sorted(slices.Values(groups))) { // group 0 last
				if id == 0 {
					return use(root)
				}
				if err := r.with(id, use); errs.Is(err, errs.NotExist) {
					return r.lacks([]string{groupDir(id)})
				} else if err != nil {
					return err
				}
			}
			return nil
		}
		var others []consensus.Peer
		var logs []LogEnd
		err = each(func(s *consensus.Survivor) error {
			logs = slices.Insert(logs, 0, LogEnd{s.Group, s.Term, s.Index})
			for _, m := range s.Members {
				if m.ID != cfg.ID && !slices.Contains(others, m.Peer) {
					others = append(others, m.Peer)
				}
			}
			return nil
		})
		if err == nil {
			err = confirm(others, logs)
		}
		if err == nil && isPlaced(cfg.Dir) {
			err = root.Preview(func(v kv.View) error { return markRecovered(cfg.Dir, v, groups) })
		}
		if err != nil {
			return err
		}
		return each(func(s *consensus.Survivor) error { return r.continueAlone(s, nil) })
	})
}

// SetAsideGroupZero lets a stopped server join again with its drive groups, after group 0
// was recovered on another one. Nothing changes unless confirm succeeds.
func SetAsideGroupZero(cfg Config, confirm func() error) error {
	if earlier, _ := fs.Glob(os.DirFS(cfg.Dir), "before-recovery-*/"+groupDir(0)); len(earlier) > 0 && !hasGroup(cfg.Dir, 0) {
		return confirm()
	}
	err := withRecovery(cfg, true, func(_ recovery, root *consensus.Survivor) error {
		if len(root.Members) == 1 {
			return errs.E("", errs.Refused, "this server has the only replica of group 0", nil).WithHint("start it as it is; --rejoin is for the other survivors")
		}
		return confirm()
	})
	if err != nil {
		return err
	}
	_, err = setAside(cfg.Dir, 0)
	return err
}

// setAside moves a stopped replica into a new directory, which only the operator deletes.
func setAside(dir string, group uint32) (aside string, err error) {
	if aside, err = os.MkdirTemp(dir, "before-recovery-"); err != nil {
		return "", err
	}
	err = os.Rename(filepath.Join(dir, groupDir(group)), filepath.Join(aside, groupDir(group)))
	return aside, errors.Join(err, disk.OS{}.SyncDir(aside), disk.OS{}.SyncDir(dir))
}

func isPlaced(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, placedName))
	return err == nil
}

// withRecovery keeps group 0 open during use, so that the server cannot start.
func withRecovery(cfg Config, needsLayout bool, use func(recovery, *consensus.Survivor) error) error {
	r, err := newRecovery(cfg)
	if err != nil {
		return err
	}
	if needsLayout && !isPlaced(cfg.Dir) {
		return errs.E("", errs.Refused, "every server of this cluster holds every group", nil).WithHint("recover all of them, without --group or --rejoin")
	}
	err = r.with(0, func(root *consensus.Survivor) error { return use(r, root) })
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

func newRecovery(cfg Config) (recovery, error) {
	cfg.setDefaults()
	r := recovery{cfg, disk.NewReserve(cfg.Dir, store.WorkingSpace)}
	if err := checkFormat(cfg.Dir); err != nil {
		return r, err
	}
	return r, r.reserve.Ensure()
}

func (r recovery) with(id uint32, use func(*consensus.Survivor) error) error {
	return consensus.WithSurvivor(r.replica(id), use)
}

func (r recovery) replica(id uint32) consensus.Config {
	return consensus.Config{
		Group: id, ID: r.cfg.ID, Dir: filepath.Join(r.cfg.Dir, groupDir(id)), Log: r.cfg.Log, Reserve: r.reserve, Applier: &state.Machine{Group: id},
	}
}

// beginAgain makes an empty replica of a group that has lost all its replicas. Its terms go by the
// time, because chunk servers refuse the calls of a term below one that they have seen.
func (r recovery) beginAgain(group uint32, q *meta.RecoverCall) error {
	if hasGroup(r.cfg.Dir, group) { // a replica that has never caught up
		if _, err := setAside(r.cfg.Dir, group); err != nil {
			return err
		}
	}
	cfg, now := r.replica(group), r.cfg.Clock.Now()
	cfg.Addr = q.Via[0]
	return consensus.Found(cfg, uint64(now.UnixMilli()),
		encodeInternal(now, &state.RaiseVersion{Version: q.Version}), encodeInternal(now, &state.GiveUp{LastDrive: q.LastDrive}))
}

// ApplyRecovery does a stopped server's part of a recovery. Only Dir, ID and Log of cfg are used.
func ApplyRecovery(cfg Config, q *meta.RecoverCall) error {
	r, err := newRecovery(cfg)
	if err != nil {
		return err
	}
	for _, group := range q.GiveUp {
		if err := r.beginAgain(group, q); err != nil {
			return err
		}
	}
	for _, group := range slices.Backward(slices.Sorted(maps.Keys(q.Continue))) { // group 0 last
		if err := r.with(group, func(s *consensus.Survivor) error { return r.continueAlone(s, q) }); err != nil {
			return err
		}
		if err := os.RemoveAll(claimFile(cfg.Dir, group)); err != nil {
			return err
		}
	}
	for _, group := range q.SetAside {
		aside, err := setAside(cfg.Dir, group)
		if err != nil {
			return err
		}
		r.cfg.Log.Warn("the group continues from another server", "group", group, "kept", aside, "hint", "delete it once `agentdrive fsck` passes")
	}
	return nil
}

// continueAlone begins a new incarnation of a group. plan is nil if no other server was asked;
// nothing is given up then, so that a newer replica can still take this one's place.
func (r recovery) continueAlone(s *consensus.Survivor, plan *meta.RecoverCall) error {
	var version meta.ClusterVersion
	var terms state.Lineage
	err := s.Preview(func(v kv.View) (err error) {
		if version, err = state.ClusterVersion(v); err == nil {
			terms, err = state.ReadLineage(v)
		}
		return err
	})
	if err != nil {
		return err
	}
	var commands [][]byte
	now := r.cfg.Clock.Now()
	add := func(op state.Internal) { commands = append(commands, encodeInternal(now, op)) }
	if version >= meta.GateIncarnations || version >= meta.GateRollbackCheck && s.Group != 0 {
		// First, so that no new entry passes for a lost one with the same index.
		add(&state.StartRun{ID: rand.Uint64(), Term: terms.RunAt(s.Index).Term + 1})
	}
	if version >= meta.GateIncarnations || version >= meta.GateRollbackCheck && s.Group == 0 {
		add(&state.Recovered{})
	}
	var witnessed chunk.Position
	rollback := terms.Rollback
	if plan != nil {
		witnessed = plan.Continue[s.Group]
		rollback = rollback.Accepting(witnessed)
	}
	if version >= meta.GateIncarnations {
		rollback = rollback.Reincarnated(witnessed, now.UnixNano())
		if plan != nil && !plan.KeepTokens && s.Group != 0 {
			add(&state.RevokeAll{})
		}
	}
	if version >= meta.GateRollbackCheck {
		add(&rollback)
	}
	return s.ContinueAlone(commands...)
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
		WithHint("start all surviving servers, and run `agentdrive cluster recover --servers ...` without a directory")
}
