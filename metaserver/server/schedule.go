package server

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// scheduleRetry is the longest time until a failed snapshot is tried again.
const scheduleRetry = 10 * time.Second

// scheduler takes the scheduled snapshots of one group. Intervals count from the zero time,
// so that all leaders agree on them.
type scheduler struct {
	group      stateMachine
	background *background
	failures   *maintenance.Failures
	log        *slog.Logger

	runs map[state.SetSchedule]*scheduleRun // the latest of each schedule
}

// scheduleRun has its own goroutine, so that a slow mount delays only its own drive.
type scheduleRun struct {
	job             maintenance.Job
	began           time.Time
	running, failed atomic.Bool
}

func (r *scheduleRun) isDue(every time.Duration, now time.Time) bool {
	return !r.running.Load() && (!now.Truncate(every).Equal(r.began.Truncate(every)) || r.failed.Load() && now.Sub(r.began) >= scheduleRetry)
}

func (c *scheduler) pass() error {
	runs := map[state.SetSchedule]*scheduleRun{}
	err := c.group.view(func(v kv.View) error {
		schedules, err := state.Schedules(v)
		for i := 0; i < len(schedules) && err == nil; i++ {
			run := c.runs[schedules[i]]
			if run == nil {
				var d state.DriveState
				d, err = state.LoadDrive(v, schedules[i].Drive)
				run = &scheduleRun{job: maintenance.Job{Name: "the snapshot schedule", Drive: d.Name}}
			}
			runs[schedules[i]] = run
		}
		return err
	})
	if err != nil {
		return err
	}
	busy := map[meta.DriveID]bool{}
	for schedule, run := range c.runs {
		if run.running.Load() {
			busy[schedule.Drive] = true
			runs[schedule] = run // also if it was changed, so that its failure is forgotten later
		} else if runs[schedule] == nil {
			c.failures.Note(run.job, 0, nil)
		}
	}
	c.runs = runs
	for schedule, run := range runs { // the order does not matter
		if now := c.background.clock.Now(); !busy[schedule.Drive] && run.isDue(schedule.Every, now) {
			run.began = now
			run.running.Store(true)
			c.background.Go(func() { c.run(schedule, run) })
		}
	}
	return nil
}

func (c *scheduler) run(schedule state.SetSchedule, run *scheduleRun) {
	defer run.running.Store(false)
	err := c.take(schedule, run.began)
	if errs.Is(err, errs.TooBig) {
		err = c.replaceOldest(schedule, run.began, err)
	}
	err = errors.Join(err, c.expire(schedule.Drive, int(schedule.Keep)), c.checkRoom(schedule))
	run.failed.Store(err != nil)
	c.failures.Note(run.job, c.background.clock.Mono(), err)
	if err != nil && c.group.isLeading() && c.background.ctx.Err() == nil {
		c.log.Warn("scheduled snapshot failed", "drive", uint64(schedule.Drive), "err", err)
	}
}

// replaceOldest makes room on a drive that has the most snapshots allowed, unless that would leave
// it without a scheduled one.
func (c *scheduler) replaceOldest(schedule state.SetSchedule, now time.Time, atLimit error) error {
	list, err := c.scheduled(schedule.Drive)
	if err != nil || len(list) == 0 {
		return errors.Join(atLimit, err)
	}
	changed, err := readBy(c.group.view, layers.ChangedSince, list[len(list)-1].At)
	if err == nil && changed {
		err = c.expire(schedule.Drive, max(1, len(list)-1))
	}
	if err == nil && changed {
		err = c.take(schedule, now)
	}
	return err
}

// checkRoom fails if named snapshots leave the schedule fewer than it should keep.
func (c *scheduler) checkRoom(schedule state.SetSchedule) error {
	list, err := readBy(c.group.view, state.Snapshots, schedule.Drive)
	named := len(slices.DeleteFunc(list, func(s state.Snapshot) bool { return s.Scheduled }))
	if room := meta.MaxSnapshots - named; err == nil && room < int(schedule.Keep) {
		err = errs.E("", errs.TooBig, fmt.Sprintf("%d named snapshots leave room for only %d of %d", named, room, schedule.Keep), nil).
			WithHint("delete named snapshots, or lower --snapshot-keep")
	}
	return err
}

func (c *scheduler) scheduled(drive meta.DriveID) ([]state.Snapshot, error) {
	list, err := readBy(c.group.view, state.Snapshots, drive)
	return slices.DeleteFunc(list, func(s state.Snapshot) bool { return !s.Scheduled }), err
}

func (c *scheduler) take(schedule state.SetSchedule, now time.Time) error {
	list, err := c.scheduled(schedule.Drive)
	if err != nil || len(list) > 0 && time.Unix(0, list[len(list)-1].Created).Truncate(schedule.Every).Equal(now.Truncate(schedule.Every)) {
		return err
	}
	_, err = c.group.submit(c.background.ctx, &state.CreateSnapshot{Drive: schedule.Drive, Name: now.UTC().Format("auto-20060102-150405"), Scheduled: true})
	return err
}

// expire deletes all but the newest scheduled snapshots. One that is mounted stays.
func (c *scheduler) expire(drive meta.DriveID, keep int) error {
	list, err := c.scheduled(drive)
	for ; err == nil && len(list) > keep; list = list[1:] {
		_, err = c.group.submit(c.background.ctx, &state.DeleteSnapshot{Drive: drive, Name: list[0].Name, Reader: list[0].Reader})
		if errs.Is(err, errs.Busy) || errs.Is(err, errs.NotExist) {
			err = nil
		}
	}
	return err
}
