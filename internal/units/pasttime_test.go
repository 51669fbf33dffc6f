package units

import (
	"testing"
	"time"
)

func TestParsePastTime(t *testing.T) {
	now := time.Date(2026, 3, 2, 9, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"90m": "2026-03-02T06:30:00Z", "2D ago": "2026-02-28T08:00:00Z", "8:59": "2026-03-02T07:59:00Z", "10:42:07": "2026-03-01T09:42:07Z",
		"2026-03-01": "2026-02-28T23:00:00Z", " 2026-03-01 10:42\r\n": "2026-03-01T09:42:00Z", "2026-03-01t10:42:00.5z": "2026-03-01T10:42:00Z",
		"": "", "25:00": "", "-1h": "", "yesterday": "", "0001-01-01": "", "30000d": "",
	} {
		got, err := ParsePastTime(text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format(time.RFC3339) != want {
			t.Errorf("%q: got %v, %v; want %q", text, got, err, want)
		}
	}
}

func FuzzParsePastTime(f *testing.F) {
	f.Add("10:42")
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := ParsePastTime(text, time.Unix(1e9, 0)); err == nil && got.UnixNano() <= 0 {
			t.Errorf("%q is %v", text, got)
		}
	})
}
