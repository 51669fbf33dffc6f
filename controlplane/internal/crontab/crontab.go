// Package crontab parses the schedules of jobs and sandboxes.
package crontab

import (
	"errors"
	"fmt"
	"time"

	"github.com/robfig/cron/v3"

	"agentdrive/internal/errs"
)

// Parse reads five cron fields, in UTC. It accepts nothing else because the
// library panics on some time zone prefixes.
func Parse(text string) (cron.Schedule, error) {
	schedule, err := cron.NewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow).Parse("TZ=UTC " + text)
	if err == nil && schedule.Next(time.Now()).IsZero() {
		err = errors.New("it never matches")
	}
	if err != nil {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf(`schedule %.80q: %.200v; use five cron fields, such as "0 * * * *"`, text, err), nil)
	}
	return schedule, nil
}
