package consensus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

const (
	catchUpName   = "CATCHING_UP" // exists while the replica must not vote
	bootstrapTerm = 1             // of a member that has never seen an election
)

// catchUp restricts a member that started empty. It may be a former member that
// has forgotten its votes and the entries it acknowledged. See DESIGN.md.
type catchUp struct {
	active  atomic.Bool   // it neither votes nor campaigns
	minTerm atomic.Uint64 // it follows no leader of an earlier term
	// addedIn is the term that PrepareReplica has recorded, or 0.
	addedIn uint64
}

// addedFormat is the content of the mark that PrepareReplica writes.
const addedFormat = "this replica was added in term %d and does not vote until it has caught up\n"

// PrepareReplica creates the directory of an empty replica for a running group. The server
// may have been a member before. So term must be that of a leader which a majority has
// confirmed since the server last had a replica.
func PrepareReplica(dir string, term uint64) error {
	temp := dir + ".new"
	if err := os.MkdirAll(temp, 0o700); err != nil {
		return err
	}
	if err := store.WriteFileAtomic(filepath.Join(temp, catchUpName), fmt.Appendf(nil, addedFormat, term)); err != nil {
		return err
	}
	return errors.Join(os.Rename(temp, dir), disk.OS{}.SyncDir(filepath.Dir(dir)))
}

// Untouched reports whether the replica was opened empty, without PrepareReplica, and has
// neither voted nor heard from a leader.
func (g *Group) Untouched() bool { return g.catchUp.addedIn == 0 && g.CurrentTerm() <= bootstrapTerm }

// loadCatchUp marks an empty member, or finds the mark of an earlier start.
func (g *Group) loadCatchUp(empty bool) error {
	name := filepath.Join(g.cfg.Dir, catchUpName)
	if empty && len(g.cfg.Bootstrap) > 1 && g.cfg.Terms != nil && !StartedEmpty(g.cfg.Dir) {
		if err := store.WriteFileAtomic(name, []byte(errNoVote.Error()+"\n")); err != nil {
			return err
		}
	}
	mark, err := os.ReadFile(name)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	_, _ = fmt.Sscanf(string(mark), addedFormat, &g.catchUp.addedIn) // a founder's mark has no term
	g.catchUp.active.Store(true)
	g.catchUp.minTerm.Store(math.MaxUint64)
	return err
}

// runCatchUp lifts the restrictions as soon as that is safe.
func (g *Group) runCatchUp() {
	if !g.catchUp.active.Load() || g.cfg.Terms == nil {
		return
	}
	term, ok := g.learnTerm()
	if !ok {
		return
	}
	g.catchUp.minTerm.Store(term)
	if term > bootstrapTerm {
		g.cfg.Log.Info("started empty in an existing group; not voting until caught up with a leader", "term", term)
		if !g.awaitLeaderLog() {
			return
		}
		g.cfg.Log.Info("caught up; voting from now on", "index", g.LastIndex())
	}
	err := os.Remove(filepath.Join(g.cfg.Dir, catchUpName))
	if err == nil || errors.Is(err, os.ErrNotExist) {
		err = disk.OS{}.SyncDir(g.cfg.Dir)
	}
	if err != nil {
		g.failed(errs.E("consensus.catchup", errs.IO, "", err))
		return
	}
	g.catchUp.active.Store(false)
}

// learnTerm returns the highest term among enough members to meet every majority
// that this one was part of. It returns bootstrapTerm only if all members have
// answered that: then the group is new.
func (g *Group) learnTerm() (term uint64, ok bool) {
	if g.catchUp.addedIn != 0 {
		return g.catchUp.addedIn, true
	}
	members := g.voters()
	if len(members) == 0 { // a crash interrupted the bootstrap
		members = g.cfg.Bootstrap
	}
	missing := g.others(members)
	term = g.CurrentTerm()
	for warn := time.Now().Add(5 * time.Second); ; {
		answers := askAll(g, missing, g.cfg.Terms.AskTerm)
		for t := range maps.Values(answers) {
			term = max(term, t)
		}
		missing = slices.DeleteFunc(missing, func(p Peer) bool { _, ok := answers[p.ID]; return ok })
		if len(missing) == 0 || term > bootstrapTerm && len(missing) < len(members)/2 {
			return term, true
		}
		if time.Now().After(warn) {
			warn = time.Now().Add(time.Minute)
			g.cfg.Log.Warn("started empty; waiting for the other metadata servers, which may hold data", "missing", missing, "hint", "start them")
		}
		if !g.sleep(g.cfg.Tuning.Heartbeat / 10) {
			return 0, false
		}
	}
}

// awaitLeaderLog waits until this member has everything that a leader had in
// its log when asked. The leader's commit index would not do: it may still
// count acknowledgements that this member gave before it was emptied.
func (g *Group) awaitLeaderLog() bool {
	var target, targetTerm uint64
	for {
		term := g.CurrentTerm()
		if id, addr := g.Leader(); id != 0 && term != targetTerm {
			ctx, cancel := context.WithTimeout(g.ctx, g.cfg.Tuning.ConfirmTimeout)
			if last, err := g.cfg.Terms.AskLast(ctx, Peer{id, addr}); err == nil {
				target, targetTerm = last, term
			}
			cancel()
		}
		if target > 0 && g.raft.CommitIndex() >= target && g.CurrentTerm() == targetTerm {
			return true
		}
		if !g.sleep(g.cfg.Tuning.Heartbeat / 10) {
			return false
		}
	}
}

// checkHistory stops the group if a current leader, whose log has the given term
// at index, contradicts what this replica has applied. The library would
// replace the entries and leave their effects in the state.
func (g *Group) checkHistory(leaderTerm, index, term uint64) error {
	if index == 0 {
		return nil
	}
	at := g.state.Applied()
	if leaderTerm < g.CurrentTerm() {
		return nil // a deposed leader, which the library rejects
	}
	conflict := index <= at.Index && term > at.Term || index >= at.Index && term < at.Term
	if !conflict && index < at.Index {
		// Entries below a received snapshot may never have been committed.
		var own raft.Log
		if m := g.snaps.latest(); (m == nil || index > m.Index) && g.log.GetLog(index, &own) == nil {
			conflict = own.Term != term
		}
	}
	if conflict {
		g.failed(errs.E("consensus.follow", errs.Mismatch, fmt.Sprintf(
			"%s: the leader's entry %d of term %d contradicts entries applied here (up to %d of term %d): the other servers have lost acknowledged writes",
			g.cfg.Dir, index, term, at.Index, at.Term), nil).
			WithHint("keep this directory: it may hold the only copy of those writes; to go on without them, move it aside and start the server again"))
	}
	return g.Err()
}
