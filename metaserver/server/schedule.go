package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (s *Server) setSchedule(ctx context.Context, q *meta.ScheduleCall) (*meta.Empty, error) {
	h, err := s.familyHost(q.Group)
	if err != nil {
		return nil, err
	}
	op := &state.SetSchedule{Drive: q.Drive}
	err = h.view(func(v kv.View) (err error) {
		op.Schedule, err = state.ScheduleOf(v, q.Drive)
		return err
	})
	op.Keep = cmp.Or(op.Keep, meta.DefaultSnapshotKeep)
	op.Every, op.Keep = *cmp.Or(q.Every, &op.Every), *cmp.Or(q.Keep, &op.Keep)
	invalid := func(problem, hint string) error { return errs.E("", errs.Invalid, problem, nil).WithHint(hint) }
	switch {
	case err != nil:
		return nil, err
	case op.Every == 0 && q.Keep != nil && *q.Keep != 0:
		return nil, invalid("--snapshot-keep has no effect without a schedule", "add --snapshot-every, for example 10m")
	case op.Every != 0 && op.Every < meta.MinSnapshotInterval:
		return nil, invalid(fmt.Sprintf("cannot take a snapshot every %v", op.Every), "use at least 1s, or 0 to stop")
	case op.Every != 0 && (op.Keep == 0 || op.Keep >= meta.MaxSnapshots):
		return nil, invalid(fmt.Sprintf("cannot keep %d snapshots", op.Keep), fmt.Sprintf("keep 1 to %d", meta.MaxSnapshots-1))
	}
	return s.inGroup(ctx, q.Group, op)
}

// scheduler takes the scheduled snapshots of one group. Intervals count from the zero time,
// so that all leaders agree on them.
type scheduler struct {
	s       *Server
	h       *host
	started map[state.SetSchedule]time.Time // the latest interval of each schedule
	running sync.Map                        // by meta.DriveID; a slow mount delays only its own drive
}

func (c *scheduler) pass() error {
	var schedules []state.SetSchedule
	err := c.h.view(func(v kv.View) (err error) {
		schedules, err = state.Schedules(v)
		return err
	})
	now, before := c.h.clock.Now(), c.started
	c.started = map[state.SetSchedule]time.Time{}
	for _, schedule := range schedules {
		c.started[schedule] = now.Truncate(schedule.Every)
		if c.started[schedule].Equal(before[schedule]) {
			continue
		}
		if _, running := c.running.LoadOrStore(schedule.Drive, true); running {
			delete(c.started, schedule)
			continue
		}
		c.s.background.Go(func() {
			defer c.running.Delete(schedule.Drive)
			err := errors.Join(c.take(schedule, now), c.expire(schedule))
			if _, leading := c.h.group.IsLeading(); err != nil && leading && c.s.ctx.Err() == nil {
				c.h.log.Warn("scheduled snapshot failed", "group", c.h.id, "drive", uint64(schedule.Drive), "err", err)
			}
		})
	}
	return err
}

func (c *scheduler) scheduled(drive meta.DriveID) (list []state.Snapshot, err error) {
	err = c.h.view(func(v kv.View) error {
		list, err = state.Snapshots(v, drive)
		return err
	})
	return slices.DeleteFunc(list, func(s state.Snapshot) bool { return !s.Scheduled }), err
}

func (c *scheduler) take(schedule state.SetSchedule, now time.Time) error {
	list, err := c.scheduled(schedule.Drive)
	if err != nil || len(list) > 0 && time.Unix(0, list[len(list)-1].Created).Truncate(schedule.Every).Equal(now.Truncate(schedule.Every)) {
		return err
	}
	_, err = c.h.submit(c.s.ctx, &state.CreateSnapshot{Drive: schedule.Drive, Name: now.UTC().Format("auto-20060102-150405"), Scheduled: true})
	return err
}

// expire deletes all but the newest scheduled snapshots. One that is mounted stays.
func (c *scheduler) expire(schedule state.SetSchedule) error {
	list, err := c.scheduled(schedule.Drive)
	for ; err == nil && len(list) > int(schedule.Keep); list = list[1:] {
		_, err = c.h.submit(c.s.ctx, &state.DeleteSnapshot{Drive: schedule.Drive, Name: list[0].Name, Reader: list[0].Reader})
		if errs.Is(err, errs.Busy) || errs.Is(err, errs.NotExist) {
			err = nil
		}
	}
	return err
}
