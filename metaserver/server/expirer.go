package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const (
	// cutPause is the time between two rounds of cuts. It lets the freed space show, before more is cut.
	cutPause = 10 * time.Second
	// largeInMetadata is the size above which a history is cut in the first round for a full metadata disk.
	largeInMetadata = 32 << 20
	// worthCutting is the least space on a full disk for which a history is cut.
	worthCutting = 1 << 20
)

// fullDisks says which disks are nearly full.
type fullDisks struct {
	metadata bool
	chunks   map[chunk.ServerID]uint64 // the used bytes of each full chunk server
	cluster  meta.MapReply             // tells which chunk servers hold each block
}

// historyExpirer frees the expired history of a group's drives. It also cuts histories that take too
// much space, which means that it expires their older half early.
//
// For a full disk it cuts the largest histories first. A group does not know the histories of other
// groups, so all use the same falling threshold: an eighth of a chunk server's data in the first round,
// and half as much in each further round. For example, a full chunk server holds 800 GB. The first round
// cuts the histories that keep more than 100 GB there. If the disk is still full ten seconds later,
// the second round cuts those with more than 50 GB.
type historyExpirer struct {
	h         *host
	fullDisks func() fullDisks
	spared    uint64 // a history with up to this much on a full disk is not cut for that disk

	rounds     int // the rounds with a full disk, less the rounds without one since
	lastRound  time.Time
	nextLimits time.Time // when histories with a limit are measured again
}

func (e *historyExpirer) pass() error {
	list, err := read(e.h.view, history.All)
	if err != nil {
		return err
	}
	now := e.h.clock.Now()
	reasons, err := e.chooseCuts(list, now)
	for _, t := range list {
		err = errors.Join(err, e.expire(t, now, reasons[t.Drive]))
	}
	return err
}

// chooseCuts returns the reason for each history that is to be cut now.
func (e *historyExpirer) chooseCuts(list []*history.Timeline, now time.Time) (map[meta.DriveID]string, error) {
	if now.Sub(e.lastRound) < cutPause {
		return nil, nil
	}
	full, rounds := e.fullDisks(), e.rounds
	anyFull := full.metadata || len(full.chunks) > 0
	if anyFull {
		e.lastRound, e.rounds = now, min(rounds+1, 48)
	} else if rounds > 0 {
		e.lastRound, e.rounds = now, rounds-1
	}
	list = slices.DeleteFunc(slices.Clone(list), func(t *history.Timeline) bool {
		return !t.IsOn() || t.Entries == 0 || !anyFull && (t.MaxBytes == 0 || now.Before(e.nextLimits))
	})
	if len(list) == 0 {
		return nil, nil
	}
	spaces, err := readBy(e.h.view, func(v kv.View, list []*history.Timeline) ([]*usage.HistorySpace, error) {
		return usage.OfHistories(snapshot.Cancelable(e.h.tasks, v), list)
	}, list)
	e.nextLimits = now.Add(max(cutPause, 10*e.h.clock.Now().Sub(now))) // measuring takes at most a tenth of the time
	reasons := map[meta.DriveID]string{}
	for i, space := range spaces {
		t := list[i]
		if t.MaxBytes > 0 && space.Total > t.MaxBytes {
			reasons[t.Drive] = "it exceeds its limit"
		}
		if full.metadata && space.Metadata > max(largeInMetadata>>rounds, e.spared) {
			reasons[t.Drive] = "the metadata disk is nearly full"
		}
		for server, used := range full.chunks {
			if space.On(server, &full.cluster) > max(used/8>>rounds, e.spared) {
				reasons[t.Drive] = fmt.Sprintf("chunk server %d is nearly full", server)
			}
		}
	}
	return reasons, err
}

// expire deletes what is due in one history, for about a second. If there is a reason to cut the history, the older half is due too.
func (e *historyExpirer) expire(t *history.Timeline, now time.Time, reason string) error {
	early := reason != ""
	op := state.ExpireHistory{Drive: t.Drive, Before: now.Add(-t.Keep).UnixNano(), Early: early}
	if early {
		middle, err := read(e.h.view, t.Middle)
		if err != nil {
			return nil // the history has changed meanwhile; a lasting error shows in the next pass
		}
		op.Before = max(op.Before, middle)
		e.h.log.Warn("expiring history early", "reason", reason, "drive", uint64(t.Drive), "before", time.Unix(0, op.Before))
	}
	for start := time.Now(); time.Since(start) < time.Second; { // then other drives get their turn
		needed, err := read(e.h.view, func(v kv.View) (bool, error) {
			t, err := history.Find(v, op.Drive)
			if t == nil {
				return false, err
			}
			return t.NeedsExpiry(v, op.Before)
		})
		if needed && err == nil {
			_, err = e.h.submit(e.h.tasks, new(op))
		}
		if errs.Is(err, errs.Unavailable) { // a merge is in progress
			return nil
		} else if !needed || err != nil {
			return err
		}
	}
	return nil
}
