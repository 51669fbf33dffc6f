package meta

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/units"
)

// EntryID names an entry of a drive's log. Users write it as "c42". 0 is no entry.
type EntryID uint64

// String returns "" for 0, which is what a leader of an earlier release sends.
func (id EntryID) String() string {
	if id == 0 {
		return ""
	}
	return "c" + strconv.FormatUint(uint64(id), 10)
}

// ParseTimeOrID reads a place in a drive's history: the ID of an entry, or else a time, which it
// returns in Unix nanoseconds. Both results are 0 for an empty text.
func ParseTimeOrID(text string, now time.Time) (int64, EntryID, error) {
	if text == "" {
		return 0, 0, nil
	}
	if digits, found := strings.CutPrefix(strings.ToLower(strings.TrimSpace(text)), "c"); found {
		if id, err := strconv.ParseUint(digits, 10, 63); err == nil && id > 0 {
			return 0, EntryID(id), nil
		}
	}
	t, err := units.ParsePastTime(text, now)
	if err != nil {
		return 0, 0, fmt.Errorf("%w, nor an ID from the log such as c42", err)
	}
	return t.UnixNano(), 0, nil
}
