package consensus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

// A member that was restored from an older copy has forgotten its vote, and can elect
// a second leader for a term. Raft takes entries of the same index and term for
// equal, so it would not notice. The checks in this file do.

// divergedName exists in the directory of a replica that must not start again. After
// the next election, nothing else would tell its log from the leader's.
const divergedName = "DIVERGED"

func divergedError(dir, why string) error {
	return errs.E("consensus.follow", errs.Mismatch, fmt.Sprintf("%s: %s: the other servers have lost acknowledged writes", dir, why), nil).
		WithHint("keep this directory: it may hold the only copy of those writes, if another server was restored from an older copy; " +
			"to go on without them, move it aside and start the server again")
}

func checkNotDiverged(dir string) error {
	why, err := os.ReadFile(filepath.Join(dir, divergedName))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return errs.E("consensus.open", errs.IO, "", err)
	}
	return divergedError(dir, string(bytes.TrimSpace(why)))
}

func (g *Group) stopDiverged(why string) {
	err := store.WriteFileAtomic(filepath.Join(g.cfg.Dir, divergedName), []byte(why+"\n"))
	g.failed(errors.Join(divergedError(g.cfg.Dir, why), err))
}

// checkEntry stops the group if its log has another entry of the same index and term.
func (g *Group) checkEntry(leaderTerm uint64, entry *raft.Log) error {
	last, err := g.log.LastIndex()
	if err != nil || entry.Index > last || leaderTerm < g.CurrentTerm() {
		return nil
	}
	var own raft.Log
	if g.log.GetLog(entry.Index, &own) != nil || own.Term != entry.Term {
		return nil
	}
	if own.Type != entry.Type || !bytes.Equal(own.Data, entry.Data) {
		g.stopDiverged(fmt.Sprintf("the leader's entry %d of term %d differs from the one here", entry.Index, entry.Term))
	}
	return g.Err()
}

// noteMatch counts a request that has passed the checks, if it reaches the last applied entry.
func (g *Group) noteMatch(req *raft.AppendEntriesRequest) {
	if req.PrevLogEntry > 0 && req.PrevLogEntry+uint64(len(req.Entries)) >= g.state.Applied().Index {
		g.matches.Add(1)
	}
}

// outvoted follows a state whose digest the majority contradicts. Either the state is damaged, or it
// has the only copy of writes that the others have lost. The leader's entries tell these two apart.
type outvoted struct {
	seen    bool
	matches uint64 // Group.matches when the difference was first seen
}

// isDamage reports whether the replica leads, or has agreed with the leader's log since the first call.
func (o *outvoted) isDamage(g *Group) bool {
	if !o.seen {
		o.seen, o.matches = true, g.matches.Load()
	}
	return g.matches.Load() > o.matches || g.raft.State() == raft.Leader
}

// leaderTerm names a leader.
type leaderTerm struct {
	id   uint32
	term uint64
}

// checkAhead stops the group if its leader lacks entries that this replica has
// applied, or has got in the leader's own term. It returns the leader if it lacks
// some. That must be so twice in a row: at first, it may be a server that has led
// and has just been restarted empty.
func (g *Group) checkAhead(before leaderTerm) leaderTerm {
	required, term := g.state.Applied().Index, g.CurrentTerm()
	var last raft.Log
	if g.log.GetLog(g.LastIndex(), &last) == nil && last.Term == term {
		required = max(required, last.Index)
	}
	id, addr := g.Leader()
	if id == 0 || id == g.cfg.ID || required <= g.raft.CommitIndex() {
		return leaderTerm{}
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.cfg.Tuning.ConfirmTimeout)
	defer cancel()
	end, err := g.cfg.Terms.AskLast(ctx, Peer{id, addr})
	if err != nil || end == 0 || end >= required || g.CurrentTerm() != term {
		return leaderTerm{}
	}
	if before == (leaderTerm{id, term}) {
		g.stopDiverged(fmt.Sprintf("the log of the leader of term %d ends at entry %d, before entry %d here", term, end, required))
	}
	return leaderTerm{id, term}
}
