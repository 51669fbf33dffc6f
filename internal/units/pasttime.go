package units

import (
	"fmt"
	"strings"
	"time"
)

// ParsePastTime reads a time in the past: a duration before now, such as 90m, the last time that
// the clock showed 10:42, or a date with an optional time. Without a zone it is in that of now.
func ParsePastTime(text string, now time.Time) (time.Time, error) {
	given := text
	text = strings.ToUpper(strings.TrimSpace(text))
	for _, layout := range []string{"15:04", "15:04:05"} {
		if clock, err := time.Parse(layout, text); err == nil {
			t := time.Date(now.Year(), now.Month(), now.Day(), clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), now.Location())
			if t.After(now) {
				t = t.AddDate(0, 0, -1)
			}
			return t, nil
		}
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, strings.Replace(text, " ", "T", 1), now.Location()); err == nil && t.Year() > 1970 && t.Year() < 2262 {
			return t, nil
		}
	}
	if d, err := ParseDuration(strings.ToLower(strings.TrimSuffix(text, " AGO"))); err == nil && d < now.Sub(time.Unix(0, 0)) {
		return now.Add(-d), nil
	}
	return time.Time{}, fmt.Errorf("%.60q is not a time such as 90m (ago), 10:42, 2026-03-01 or 2026-03-01T10:42:00Z", given)
}
