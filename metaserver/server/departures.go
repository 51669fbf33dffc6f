package server

import (
	"cmp"
	"context"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const callArrivals = "Arrivals" // arrivalsCall -> state.NoteDepartures; leader of the group

type arrivalsCall struct {
	Group, From uint32
	After       meta.DriveID
}

// arrivals serves callArrivals: it returns a page of the drives that this group has, and that were in the
// group q.From earlier.
func (s *moveService) arrivals(ctx context.Context, q *arrivalsCall) (*state.NoteDepartures, error) {
	list, err := read(s.replicas.confirmed(ctx, q.Group), func(v kv.View) ([]state.Residence, error) { return state.Arrivals(v, q.From, q.After) })
	return &state.NoteDepartures{To: q.Group, Arrivals: list}, err
}

// checkListed returns errs.Moved for a drive that the group h has, but that group 0 (root) lists under another
// group. h has then gone back to a state from before the drive left, perhaps without knowing that yet. Whatever a
// session wrote to this outdated copy would be discarded later.
//
// The exception is a drive that has just arrived, which group 0 still lists under a group that it came from. That
// is believed unless h has gone back and has not yet learned which drives have left it.
func checkListed(h, root *host, drive meta.DriveID) error {
	return h.view(func(v kv.View) error {
		own, err := state.LoadDrive(v, drive)
		if err != nil { // the core will report this error
			return nil
		}
		listed, err := readBy(root.view, state.FindDrive, own.Name)
		if err != nil || listed.ID != drive || listed.Group == h.id {
			return nil
		}
		residence, residenceErr := state.ResidenceOf(v, drive)
		rollback, err := state.Rollback(v)
		if err = cmp.Or(residenceErr, err); err != nil || slices.Contains(residence.Earlier, listed.Group) && h.env.HasLearned(rollback) {
			return err
		}
		return meta.MovedError(listed.Group)
	})
}

// learnDepartures lets a group that has gone back give up the drives that it has passed to other groups in the time
// that it has lost: see state.NoteDepartures. That it has asked all groups is kept in memory only, so it asks once
// for each time that it has gone back, and again after a restart.
func (s *moveService) learnDepartures(h *host) error {
	rollback, err := read(h.view, state.Rollback)
	if err != nil || h.env.HasLearned(rollback) {
		return err
	}
	m, err := s.router.freshMap(h.tasks)
	if err != nil {
		return err
	}
	for group := uint32(1); group <= uint32(m.Groups); group++ {
		for call := (&arrivalsCall{Group: group, From: h.id}); group != h.id; {
			page := new(state.NoteDepartures)
			if err := s.call(h.tasks, group, callArrivals, call, page); err != nil {
				return err
			} else if len(page.Arrivals) == 0 {
				break
			}
			if err := s.noteDepartures(h, page); err != nil {
				return err
			}
			call.After = page.Arrivals[len(page.Arrivals)-1].Drive
		}
	}
	if err := s.call(h.tasks, 0, callRecheckDrives, &meta.Empty{}, &meta.Empty{}); err != nil {
		return err
	}
	h.env.Learned.Store(&rollback)
	return nil
}

// noteDepartures gives up each outdated family on the page by a move that copies nothing, and then records
// where the other drives on the page are.
func (s *moveService) noteDepartures(h *host, page *state.NoteDepartures) error {
	for {
		begin, err := read(h.view, page.Outdated)
		if err != nil {
			return err
		} else if begin == nil {
			_, err = h.submit(h.tasks, page)
			return err
		}
		if _, err := h.submit(h.tasks, begin); err != nil {
			return err
		}
		move, err := read(h.view, state.ReadMove)
		if err == nil {
			err = giveUp(h, &move, &state.FreezeMove{ID: move.ID, Members: move.Members})
		}
		move.Phase = state.MoveFrozen
		if err == nil {
			err = advance(h, &move, state.MoveLeft)
		}
		if err == nil {
			h.log.Warn("giving up an outdated copy of a drive that has moved", "group", h.id, "drive", uint64(begin.Drive), "to", page.To)
			err = s.settle(h.tasks, h)
		}
		if err != nil {
			return err
		}
	}
}
