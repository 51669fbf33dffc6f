package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"
)

const (
	maxLogFile   = 2 << 20
	maxLogLine   = 8 << 10
	severityInfo = 9 // as in OpenTelemetry
)

// LogLine is one line of output.
type LogLine struct {
	Timestamp time.Time `json:"timestamp"`
	Message   string    `json:"message"`
	Severity  int       `json:"severity"`
}

// LogSource returns the output of a named workload, oldest first.
type LogSource func(ctx context.Context, workspace, name string) ([]LogLine, error)

// Log keeps the newest output of a workload in two files of bounded size.
type Log struct {
	Dir string

	mu   sync.Mutex
	last int64 // Unix nanoseconds
}

func (l *Log) files() (previous, current string) {
	return filepath.Join(l.Dir, "previous"), filepath.Join(l.Dir, "current")
}

// Add appends a line. It drops the line if the disk is full, rather than stop the workload.
func (l *Log) Add(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Clients deduplicate by timestamp.
	l.last = max(time.Now().UnixNano(), l.last+1)
	if len(text) > maxLogLine {
		text = text[:maxLogLine] + " [truncated]"
	}
	line, _ := json.Marshal(LogLine{time.Unix(0, l.last).UTC(), text, severityInfo}) // cannot fail for these types
	previous, current := l.files()
	if info, err := os.Stat(current); err != nil {
		_ = os.MkdirAll(l.Dir, 0o700)
	} else if info.Size()+int64(len(line)) >= maxLogFile && os.Rename(current, previous) != nil {
		return
	}
	if f, err := os.OpenFile(current, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600); err == nil {
		_, _ = f.Write(append(line, '\n'))
		f.Close()
	}
}

// Lines returns the retained lines, oldest first.
func (l *Log) Lines() (lines []LogLine, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	previous, current := l.files()
	return ReadLogs(previous, current)
}

// ReadLogs returns the lines of log files, in the order of the files. A missing file has no lines.
func ReadLogs(names ...string) (lines []LogLine, _ error) {
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		for encoded := range bytes.Lines(text) {
			var line LogLine
			if json.Unmarshal(encoded, &line) == nil { // skip a torn line
				lines = append(lines, line)
			}
		}
	}
	return lines, nil
}
