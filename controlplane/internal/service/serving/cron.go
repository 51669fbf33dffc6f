package serving

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/crontab"
	"agentdrive/internal/errs"
)

const (
	cronTrigger = "cron"
	// The triggers share a record with the revisions.
	maxCronTasks, maxCronBytes = 16, 2 << 10
)

// checkCron validates a cron trigger of the resource whose path is place.
func (c TriggerConfig) checkCron(place string) error {
	switch tasks, _ := json.Marshal(c.Tasks); { // they were decoded from JSON
	case !within(place, "agents"):
		return api.NotImplemented("cron triggers of functions", "call the function from an agent or job that has one")
	case c.Path != "" || c.CallbackURL != "" || c.AuthenticationType == "public":
		return errs.Invalidf("a cron trigger takes only schedule, tasks, retry and timeout")
	case c.Schedule == "":
		return errs.Invalidf(`a cron trigger needs configuration.schedule, such as "0 * * * *"`)
	case len(c.Tasks) > maxCronTasks || len(tasks) > maxCronBytes:
		return errs.Invalidf("a cron trigger can have %d tasks of %d bytes in total; use a job for more", maxCronTasks, maxCronBytes)
	}
	for i, task := range c.Tasks {
		if err := api.CheckExactNumbers(fmt.Sprintf("tasks[%d]", i), task); err != nil {
			return err
		}
	}
	_, err := crontab.Parse(c.Schedule)
	return err
}

// fireCron queues the requests of each cron trigger that has come due, however often.
func (s reconciler) fireCron(ctx context.Context, p *pool, r *resource) error {
	active := func(t Trigger) bool { return t.Type == cronTrigger && !t.disabled() }
	if r.Deleted != nil || r.Spec.Disabled || r.Status.Routing.Active == "" || !slices.ContainsFunc(r.Spec.Endpoints, active) {
		r.Status.Scheduled = time.Time{}
		return nil
	}
	now := time.Now().UTC()
	for i, t := range r.Spec.Endpoints {
		if !active(t) || r.Status.Scheduled.IsZero() {
			continue
		}
		schedule, err := crontab.Parse(t.Configuration.Schedule)
		if err != nil {
			return err
		}
		due := schedule.Next(r.Status.Scheduled)
		if due.After(now) {
			continue
		}
		err = s.queueTasks(ctx, r, t.Configuration, fmt.Sprintf("cron-%d-%s", i, due.Format("20060102-1504")))
		if errs.Is(err, errs.Busy) {
			p.log.Add("agentdrive: skipped trigger " + t.ID + ": " + api.PublicText(err))
		} else if err != nil {
			return err
		}
	}
	r.Status.Scheduled = now.Truncate(time.Minute)
	return nil
}

// queueTasks queues a request for each task, unless an earlier call for this run has.
func (s reconciler) queueTasks(ctx context.Context, r *resource, c TriggerConfig, run string) error {
	tasks := c.Tasks
	if len(tasks) == 0 {
		tasks = []map[string]any{{}}
	}
	for i, task := range tasks {
		body, _ := json.Marshal(task) // it was decoded from JSON
		header := http.Header{"Content-Type": {"application/json"}, "X-Blaxel-Subject-Id": {cronTrigger}}
		err := s.queue.add(ctx, r, fmt.Sprint(run, "-", i), c, payload{Method: http.MethodPost, URI: "/", Header: header, Body: body})
		if err != nil && !errs.Is(err, errs.Exist) {
			return err
		}
	}
	return nil
}
