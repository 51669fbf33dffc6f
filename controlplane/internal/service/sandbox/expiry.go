package sandbox

import (
	"fmt"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/units"
)

// Types of an expiration policy.
const (
	idle   = "ttl-idle"
	maxAge = "ttl-max-age"
	date   = "date"
)

// defaultRetention is how long a sandbox that ended can be seen.
const defaultRetention = 5 * time.Minute

// longestSpan keeps sums of times within what a time can hold.
const longestSpan = 100 * 365 * 24 * time.Hour

// span reads a duration such as 30m or 2w.
func span(field, text string) (time.Duration, error) {
	d, err := units.ParseDuration(text)
	if err != nil {
		return 0, errs.Invalidf("%s: %v", field, err)
	}
	if d > longestSpan {
		return 0, errs.Invalidf("%s is %s, but the limit is 100 years", field, text)
	}
	return d, nil
}

// instant reads a time in ISO 8601.
func instant(field, text string) (time.Time, error) {
	for _, form := range []string{time.RFC3339Nano, "2006-01-02T15:04:05.999999999", time.DateOnly} {
		if t, err := time.Parse(form, text); err == nil {
			return t.UTC(), nil
		}
	}
	return time.Time{}, errs.Invalidf("%s is %.40q, but must be a time such as 2030-01-31T12:00:00Z", field, text)
}

// Lifetime reads how long sandboxes may live, such as 7d; "" is 0, for ever.
func Lifetime(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	return span("maximum sandbox lifetime", text)
}

// end is when a sandbox ends, and why.
type end struct {
	at   time.Time // zero: never
	why  string
	idle bool // for want of use
}

// ending finds the policy that is met first. Everything was checked before.
func (s *Stored) ending(created, lastUsed time.Time) (end, error) {
	var first end
	add := func(e end) {
		if first.at.IsZero() || e.at.Before(first.at) {
			first = e
		}
	}
	after := func(field, value string, from time.Time, e end) error {
		d, err := span(field, value)
		if err == nil {
			e.at, e.why = from.Add(d), e.why+" "+value
			add(e)
		}
		return err
	}
	on := func(field, value string) error {
		t, err := instant(field, value)
		if err == nil {
			add(end{at: t, why: "reached its expiry time " + value})
		}
		return err
	}
	old := end{why: "reached its maximum age of"}
	if s.TTL != "" {
		if err := after("spec.runtime.ttl", s.TTL, created, old); err != nil {
			return end{}, err
		}
	}
	if s.Expires != "" {
		if err := on("spec.runtime.expires", s.Expires); err != nil {
			return end{}, err
		}
	}
	for i, p := range s.Policies {
		field, err := fmt.Sprintf("spec.lifecycle.expirationPolicies[%d]", i), error(nil)
		switch p.Type {
		case idle:
			err = after(field+".value", p.Value, lastUsed, end{why: "idle for", idle: true})
		case maxAge:
			err = after(field+".value", p.Value, created, old)
		case date:
			err = on(field+".value", p.Value)
		default:
			err = errs.Invalidf("%s.type is %.40q, but must be %s, %s or %s", field, p.Type, idle, maxAge, date)
		}
		if err != nil {
			return end{}, err
		}
		if p.Action != "" && p.Action != "delete" {
			return end{}, errs.Invalidf("%s.action is %.40q, but must be delete", field, p.Action)
		}
	}
	return first, nil
}

// ending is when r ends, last used at a time, by its policies or by the host's.
func (s *Service) ending(r *resource, used time.Time) (end, error) {
	e, err := r.Spec.ending(r.Meta.CreatedAt, used)
	if last := r.Meta.CreatedAt.Add(s.Longest); err == nil && s.Longest > 0 && (e.at.IsZero() || last.Before(e.at)) {
		e = end{at: last, why: fmt.Sprintf("reached this host's maximum lifetime of %v", s.Longest)}
	}
	return e, err
}

// retention is how long the sandbox can be seen after its end.
func (s *Stored) retention() (time.Duration, error) {
	if s.Retention == "" {
		return defaultRetention, nil
	}
	return span("spec.lifecycle.terminatedRetention", s.Retention)
}
