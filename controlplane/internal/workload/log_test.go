package workload

import (
	"strings"
	"testing"
)

func TestLogIsBounded(t *testing.T) {
	log := Log{Dir: t.TempDir()}
	for range 3 * maxLogFile / maxLogLine {
		log.Add(strings.Repeat("x", 2*maxLogLine))
	}
	log.Add("last")
	lines, err := log.Lines()
	if n := len(lines); err != nil || n < maxLogFile/maxLogLine/2 || n > 2*maxLogFile/maxLogLine || lines[n-1].Message != "last" {
		t.Errorf("%d lines, %v", n, err)
	}
}
