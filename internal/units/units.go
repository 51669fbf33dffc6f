// Package units parses the sizes and durations that users type.
package units

import (
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

const (
	maxLength = 64 // of the text of a size or duration
	decimal   = `(\d+\.?\d*|\.\d+)`
)

var (
	sizePattern  = regexp.MustCompile(`^` + decimal + `\s*(?:([kmgtpe])(i?b?)|b?)$`)
	durationTerm = regexp.MustCompile(`^` + decimal + `\s*(\pL+)\s*`)
)

// ParseSize parses a number of bytes such as "4096", "10g", "1.5G" or "10 GiB",
// in any letter case. K, Ki and KiB are 1024 and KB is 1000; likewise M, G, T, P
// and E. The result is rounded up, so a small limit never becomes 0.
func ParseSize(text string) (uint64, error) {
	var m []string
	if len(text) <= maxLength {
		m = sizePattern.FindStringSubmatch(strings.ToLower(strings.TrimSpace(text)))
	}
	if m == nil || m[2] == "" && strings.Contains(m[1], ".") {
		return 0, invalid(text, "is not a size; use a form like 500M, 1.5G or 10GiB")
	}
	unit, base := int64(1), int64(1024)
	if m[3] == "b" {
		base = 1000
	}
	for range strings.Index(" kmgtpe", m[2]) {
		unit *= base
	}
	size := scale(m[1], unit)
	if !size.IsUint64() {
		return 0, invalid(text, "is too large; sizes must be below 16 EiB")
	}
	return size.Uint64(), nil
}

const day = 24 * time.Hour

var durationUnits = map[string]time.Duration{
	"ns": time.Nanosecond, "us": time.Microsecond, "µs": time.Microsecond, "μs": time.Microsecond, "ms": time.Millisecond,
	"s": time.Second, "sec": time.Second, "second": time.Second, "seconds": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"h": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": day, "day": day, "days": day,
	"w": 7 * day, "week": 7 * day, "weeks": 7 * day,
}

// ParseDuration parses a positive duration such as "90s", "1h30m", "7d" or
// "2 weeks". Letter case does not matter, except that "M" is rejected: a lifetime
// meant as months must not be read as minutes.
func ParseDuration(text string) (time.Duration, error) {
	const problem = "is not a positive duration; use a form like 90s, 30m, 12h or 7d"
	if len(text) > maxLength {
		return 0, invalid(text, problem)
	}
	var total big.Int
	for rest := strings.TrimPrefix(strings.TrimSpace(text), "+"); rest != ""; {
		m := durationTerm.FindStringSubmatch(rest)
		if m == nil {
			return 0, invalid(text, problem)
		}
		unit, ok := durationUnits[strings.ToLower(m[2])]
		if !ok || m[2] == "M" {
			return 0, invalid(text, problem)
		}
		total.Add(&total, scale(m[1], int64(unit)))
		rest = rest[len(m[0]):]
	}
	switch {
	case total.Sign() == 0:
		return 0, invalid(text, problem)
	case !total.IsInt64():
		return 0, invalid(text, "is too long; durations must be below 292 years")
	}
	return time.Duration(total.Int64()), nil
}

// ParseInterval is ParseDuration for something that can be turned off, by "0", "none" or "off".
func ParseInterval(text string) (time.Duration, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "0", "0s", "0m", "0h", "0d", "none", "off":
		return 0, nil
	}
	return ParseDuration(text)
}

// scale multiplies text that matches decimal by unit, exactly, and rounds up.
func scale(number string, unit int64) *big.Int {
	r, _ := new(big.Rat).SetString(number)
	r.Mul(r, big.NewRat(unit, 1))
	n := new(big.Int).Quo(r.Num(), r.Denom())
	if !r.IsInt() {
		n.Add(n, big.NewInt(1))
	}
	return n
}

func invalid(text, problem string) error {
	return errs.E("", errs.Invalid, fmt.Sprintf("%.64q %s", text, problem), nil)
}
