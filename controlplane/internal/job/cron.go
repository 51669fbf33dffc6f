package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
)

// JobTrigger starts executions on a schedule.
type JobTrigger struct {
	ID            string     `json:"id,omitempty"`
	Type          string     `json:"type" doc:"Only cron"`
	Enabled       *bool      `json:"enabled,omitempty"`
	Configuration CronConfig `json:"configuration"`
}

// CronConfig says when a trigger fires, and with which tasks.
type CronConfig struct {
	Schedule string `json:"schedule" doc:"Five cron fields, in UTC"`
	Tasks    []any  `json:"tasks,omitempty"`
}

// parseSchedule accepts only five fields: the library panics on some time zone prefixes.
func parseSchedule(text string) (cron.Schedule, error) {
	schedule, err := cron.NewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow).Parse("TZ=UTC " + text)
	if err == nil && schedule.Next(time.Now()).IsZero() {
		err = errors.New("it never matches")
	}
	if err != nil {
		return nil, invalid(`schedule %.80q: %.200v; use five cron fields, such as "0 * * * *"`, text, err)
	}
	return schedule, nil
}

func checkTriggers(triggers []JobTrigger) error {
	for _, t := range triggers {
		if !strings.EqualFold(t.Type, "cron") {
			return api.NotImplemented(fmt.Sprintf("job triggers of type %.40q", t.Type), "use cron")
		}
		_, err := parseSchedule(t.Configuration.Schedule)
		if err := cmp.Or(err, checkInputs(t.Configuration.Tasks)); err != nil {
			return err
		}
	}
	return nil
}

// fireTriggers starts one execution for each trigger that has come due, however
// often. Its ID derives from the due time, so repeating the call starts no other.
func (s *Service) fireTriggers(ctx context.Context, r *resource) (next time.Time, err error) {
	now := time.Now().UTC()
	for i, t := range r.Status.Active.Triggers {
		if r.Spec.Disabled || r.Phase == "DEACTIVATED" || t.Enabled != nil && !*t.Enabled {
			continue
		}
		schedule, err := parseSchedule(t.Configuration.Schedule)
		if err != nil {
			return next, err
		}
		if due := schedule.Next(r.Status.Scheduled); !due.After(now) {
			in := ExecutionRequest{ID: fmt.Sprintf("cron-%d-%s", i, due.Format("20060102-1504")), Tasks: t.Configuration.Tasks}
			if _, err := s.submit(ctx, r.Workspace, r.Name, in); err != nil && !errs.Is(err, errs.Exist) {
				return next, err
			}
		}
		if due := schedule.Next(now); next.IsZero() || due.Before(next) {
			next = due
		}
	}
	r.Status.Scheduled = now.Truncate(time.Minute)
	return next, nil
}
