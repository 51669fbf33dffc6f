package units

import (
	"strconv"
	"testing"
	"time"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]uint64{
		"0": 0, "010": 10, "5B": 5, "1k": 1024, "2kB": 2000, "10g": 10 << 30, "1.5G": 3 << 29, "10Gi": 10 << 30,
		" 10 gib ": 10 << 30, "2TB": 2e12, "15E": 15 << 60, ".0001k": 1, "18446744073709551615": 1<<64 - 1,
	} {
		if got, err := ParseSize(text); got != want || err != nil {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "K", "-1", "1.5", "1,5G", "16E", "1KK", "1iB", "1e3", "10X"} {
		if got, err := ParseSize(text); err == nil {
			t.Errorf("%q was accepted as %d", text, got)
		}
	}
}

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"7d": 7 * day, "7D": 7 * day, "2 weeks": 14 * day, "1.5d": 36 * time.Hour, "1h 30m": 90 * time.Minute, "5ms": 5 * time.Millisecond,
	} {
		if got, err := ParseDuration(text); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "5", "0s", "-1s", "1y", "1M", "d", "1h30", "99999w"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q was accepted as %v", text, got)
		}
	}
}

// Both parsers agree with the standard library wherever it accepts the text.
func FuzzParse(f *testing.F) {
	for _, text := range []string{"1.5G", "+1h.5m", "1.µs", "0089"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		size, _ := ParseSize(text)
		duration, _ := ParseDuration(text)
		if len(text) > maxLength {
			return
		}
		if want, err := strconv.ParseUint(text, 10, 64); err == nil && size != want {
			t.Errorf("%q: %d, want %d", text, size, want)
		}
		if want, err := time.ParseDuration(text); err == nil && want > 0 && want < 1<<62 && (duration-want).Abs() > time.Microsecond {
			t.Errorf("%q: %v, want %v", text, duration, want)
		}
	})
}
