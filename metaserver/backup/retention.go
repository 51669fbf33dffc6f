package backup

import (
	"fmt"
	"slices"
	"time"
)

// Retention says which backups of each cluster to keep: those that any field selects.
type Retention struct {
	Last int
	// The newest backup of each of so many periods that have one, in UTC.
	Hourly, Daily, Weekly, Monthly, Yearly int
	// Within counts back from the newest backup, so nothing is lost if backups stop.
	Within time.Duration
}

func (p Retention) valid() bool {
	return p != Retention{} && p.Within >= 0 && min(p.Last, p.Hourly, p.Daily, p.Weekly, p.Monthly, p.Yearly) >= 0
}

// reasons returns the rules that keep each of a cluster's backups, which are given oldest first.
func (p Retention) reasons(backups []*Manifest) map[string][]string {
	by := func(layout string) func(time.Time) string {
		return func(t time.Time) string { return t.Format(layout) }
	}
	kept := map[string][]string{}
	for _, rule := range []struct {
		name   string
		left   int
		period func(time.Time) string
	}{
		{"last", p.Last, by(idLayout)},
		{"hourly", p.Hourly, by("2006-01-02 15")},
		{"daily", p.Daily, by(time.DateOnly)},
		{"weekly", p.Weekly, func(t time.Time) string { return fmt.Sprint(t.ISOWeek()) }},
		{"monthly", p.Monthly, by("2006-01")},
		{"yearly", p.Yearly, by("2006")},
	} {
		previous := ""
		for _, m := range slices.Backward(backups) {
			if period := rule.period(m.Time.UTC()); rule.left > 0 && period != previous {
				kept[m.ID], previous = append(kept[m.ID], rule.name), period
				rule.left--
			}
		}
	}
	for _, m := range backups {
		if p.Within > 0 && backups[len(backups)-1].Time.Sub(m.Time) <= p.Within {
			kept[m.ID] = append(kept[m.ID], "within")
		}
	}
	return kept
}
