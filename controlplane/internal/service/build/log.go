package build

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"

	"agentdrive/controlplane/internal/workload"
)

const (
	maxLogBytes  = 4 << 20
	maxLineBytes = 4 << 10

	// OpenTelemetry severity numbers.
	severityInfo  = 9
	severityError = 17
)

// LogLine is one line of a build log.
type LogLine = workload.LogLine

// logWriter stores output as JSON lines. At maxLogBytes it drops the older half,
// because the end explains a failure. A log that cannot be written fails no build.
type logWriter struct {
	mu      sync.Mutex
	file    *os.File
	stored  []byte // the content of file
	partial []byte
	last    time.Time
}

func createLog(name string) (*logWriter, error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_TRUNC|os.O_WRONLY|os.O_APPEND, 0o600)
	return &logWriter{file: f}, err
}

func (l *logWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range p {
		if b == '\n' || b == '\r' {
			l.flush()
		} else if l.partial = append(l.partial, b); len(l.partial) == maxLineBytes {
			l.flush()
		}
	}
	return len(p), nil
}

func (l *logWriter) flush() {
	if len(l.partial) > 0 {
		l.add(severityInfo, string(l.partial))
		l.partial = l.partial[:0]
	}
}

func (l *logWriter) add(severity int, message string) {
	// Clients sort and deduplicate by timestamp, so each line needs its own.
	if now := time.Now().UTC(); now.After(l.last) {
		l.last = now
	} else {
		l.last = l.last.Add(time.Nanosecond)
	}
	line, _ := json.Marshal(LogLine{Timestamp: l.last, Message: message, Severity: severity}) // cannot fail for these types
	line = append(line, '\n')
	if l.stored = append(l.stored, line...); len(l.stored) > maxLogBytes {
		_, l.stored, _ = bytes.Cut(l.stored[maxLogBytes/2:], []byte("\n"))
		line = l.stored
		_ = l.file.Truncate(0)
	}
	_, _ = l.file.Write(line)
}

// finish adds a last line and closes the log.
func (l *logWriter) finish(severity int, message string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flush()
	l.add(severity, fmt.Sprintf("%.*s", maxLineBytes, message))
	l.file.Close()
}
