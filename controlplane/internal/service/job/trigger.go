package job

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/crontab"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const (
	cronTrigger  = "cron"
	driveTrigger = manifest.DriveTrigger
)

// JobTrigger starts executions on a schedule, or when a drive changes.
type JobTrigger struct {
	ID            string           `json:"id,omitempty"`
	Type          string           `json:"type" doc:"cron or drive"`
	Enabled       *bool            `json:"enabled,omitempty"`
	Configuration JobTriggerConfig `json:"configuration,omitempty"`
}

// JobTriggerConfig says when a trigger fires.
type JobTriggerConfig struct {
	Schedule  string `json:"schedule,omitempty" doc:"cron: five fields, in UTC"`
	Tasks     []any  `json:"tasks,omitempty" doc:"cron: the tasks of each execution"`
	Drive     string `json:"drive,omitempty" doc:"drive: the drive to watch"`
	DrivePath string `json:"drivePath,omitempty" doc:"drive: the file or directory to watch; the default is /"`
}

func (t JobTrigger) is(kind string) bool { return strings.EqualFold(t.Type, kind) }

func (t JobTrigger) enabled(r *resource) bool {
	return r.Deleted == nil && !r.Spec.Disabled && r.Phase != "DEACTIVATED" && (t.Enabled == nil || *t.Enabled)
}

// checkTriggers lets a schedule be missing if the source, which may have it, is not built yet.
func checkTriggers(triggers []JobTrigger, built bool) error {
	for _, t := range triggers {
		switch c := t.Configuration; {
		case t.is(driveTrigger) && (c.Drive == "" || c.Schedule != "" || len(c.Tasks) > 0):
			return errs.Invalidf("a drive trigger needs configuration.drive, and takes neither schedule nor tasks")
		case t.is(driveTrigger):
		case !t.is(cronTrigger):
			return api.NotImplemented(fmt.Sprintf("job triggers of type %.40q", t.Type), "use cron or drive")
		case c.Drive != "" || c.DrivePath != "":
			return errs.Invalidf(`drive and drivePath need a trigger of type "drive"`)
		case c.Schedule == "" && !built:
		default:
			_, err := crontab.Parse(c.Schedule)
			if err != nil {
				return err
			}
			if err := checkInputs(c.Tasks); err != nil {
				return err
			}
		}
	}
	return nil
}

// withSourceTriggers adds the drive triggers of an uploaded blaxel.toml, whose
// settings bl does not send, unless the request had its own.
func withSourceTriggers(sent []JobTrigger, source []manifest.WatchedPath) []JobTrigger {
	if slices.ContainsFunc(sent, func(t JobTrigger) bool { return t.is(driveTrigger) }) {
		return sent
	}
	for _, w := range source {
		sent = append(slices.Clip(sent), JobTrigger{
			ID: w.ID, Type: driveTrigger, Enabled: w.Enabled, Configuration: JobTriggerConfig{Drive: w.Drive, DrivePath: w.DrivePath},
		})
	}
	return sent
}

// withSourceSchedules fills in the schedules that bl did not send.
func withSourceSchedules(sent []JobTrigger, source []string) []JobTrigger {
	list := slices.Clone(sent)
	for i, t := range list {
		if t.is(cronTrigger) && len(source) > 0 {
			list[i].Configuration.Schedule, source = cmp.Or(t.Configuration.Schedule, source[0]), source[1:]
		}
	}
	return list
}

// fireTriggers starts one execution for each cron trigger that has come due, however
// often. Its ID derives from the due time, so repeating the call starts no other.
func (s *Service) fireTriggers(ctx context.Context, r *resource) (next time.Time, err error) {
	now := time.Now().UTC()
	for i, t := range r.Status.Active.Triggers {
		if !t.is(cronTrigger) || !t.enabled(r) {
			continue
		}
		schedule, err := crontab.Parse(t.Configuration.Schedule)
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
