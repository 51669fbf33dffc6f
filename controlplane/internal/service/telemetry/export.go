package telemetry

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/outbound"
)

const (
	exportInterval = 2 * time.Second
	exportTimeout  = 30 * time.Second
	exportBatch    = 1 << 20
	headersKey     = "headers"
)

// Collector describes the connection to an OpenTelemetry collector.
var Collector = outbound.Integration{
	Name: "otlp", Use: "telemetry", Config: []outbound.Field{{Name: outbound.Endpoint, Required: true}}, Secret: []outbound.Field{{Name: headersKey}},
}

// Export is the state of sending one signal to one collector.
type Export struct {
	Connection   string `json:"connection"`
	Signal       string `json:"signal" enum:"traces,logs"`
	PendingBytes int64  `json:"pendingBytes"`
	Error        string `json:"error,omitempty" doc:"Of the latest attempt"`
}

// position is how far a stream has been sent.
type position struct{ segment, offset int64 }

// exporter sends a stream from the store, so an outage of the collector costs no
// memory and loses only what is evicted meanwhile. Delivery is at least once.
type exporter struct {
	key        streamKey
	connection string
	file       string // has the position

	running sync.Mutex
	mu      sync.Mutex // guards the rest
	sent    position
	failure string
}

// export starts a pass for every collector that has none in progress.
func (s *Service) export(ctx context.Context, passes *sync.WaitGroup) {
	collectors, err := s.Collectors(ctx)
	if err != nil {
		return
	}
	current := map[string]*exporter{}
	for _, c := range collectors {
		for _, signal := range []string{traces, logs} {
			file := filepath.Join(s.Dir, c.Workspace, signal, c.UID+".sent")
			e := s.exporters[file] // only this goroutine changes the map
			if e == nil {
				e = &exporter{key: streamKey{c.Workspace, signal}, connection: c.Name, file: file}
				saved, _ := os.ReadFile(file) // without it, everything is sent
				_, _ = fmt.Sscan(string(saved), &e.sent.segment, &e.sent.offset)
			}
			current[file] = e
			if e.running.TryLock() {
				passes.Go(func() {
					defer e.running.Unlock()
					s.drain(ctx, e, c)
				})
			}
		}
	}
	for file := range s.exporters {
		if current[file] == nil {
			os.Remove(file)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exporters = current
}

func (s *Service) drain(ctx context.Context, e *exporter, c outbound.Connection) {
	sent := e.sent // only this goroutine writes it
	for _, seg := range s.store.segments(e.key) {
		if seg.id < sent.segment {
			continue
		} else if seg.id > sent.segment {
			sent = position{segment: seg.id}
		}
		data, err := s.store.read(e.key, seg, sent.offset)
		if err != nil {
			e.report(e.sent, err)
			return
		}
		for len(data) > 0 {
			var body []byte
			for line := range bytes.Lines(data) {
				if r, ok := parseRecord(line); ok {
					body = append(body, r.payload()...)
				}
				data, sent.offset = data[len(line):], sent.offset+int64(len(line))
				if len(body) >= exportBatch {
					break
				}
			}
			retry, err := s.post(ctx, c, e.key.signal, body)
			if err != nil {
				s.exportFailures.Inc()
			}
			if retry {
				e.report(e.sent, err)
				return
			}
			e.report(sent, err)
			_ = os.WriteFile(e.file, fmt.Appendln(nil, sent.segment, sent.offset), 0o600) // otherwise a restart repeats some
		}
	}
}

func (e *exporter) report(sent position, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sent, e.failure = sent, ""
	if err != nil {
		e.failure = err.Error()
	}
}

// post gives a batch up only if the collector blames its content. A wrong URL or
// key can be corrected.
func (s *Service) post(ctx context.Context, c outbound.Connection, signal string, body []byte) (retry bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, exportTimeout)
	defer cancel()
	to, err := url.JoinPath(c.Config[outbound.Endpoint], "v1", signal)
	if err != nil {
		return true, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, bytes.NewReader(body))
	if err != nil {
		return true, err
	}
	for pair := range strings.SplitSeq(c.Secret[headersKey], ",") {
		name, value, found := strings.Cut(pair, "=")
		if value, err := url.PathUnescape(strings.TrimSpace(value)); found && err == nil {
			req.Header.Set(strings.TrimSpace(name), value)
		} else if pair != "" {
			return true, fmt.Errorf("the secret %s must be NAME=VALUE pairs, separated by commas", headersKey)
		}
	}
	req.Header.Set("Content-Type", protobufType)
	res, err := s.Transport.RoundTrip(req)
	if err != nil {
		return true, err
	}
	defer res.Body.Close()
	_, _ = io.CopyN(io.Discard, res.Body, 64<<10) // keeps the connection
	switch {
	case res.StatusCode/100 == 2:
		return false, nil
	case res.StatusCode == http.StatusBadRequest || res.StatusCode == http.StatusRequestEntityTooLarge:
		return false, fmt.Errorf("the collector rejected a batch with status %d; it was dropped", res.StatusCode)
	}
	return true, fmt.Errorf("the collector responded with status %d", res.StatusCode)
}

func (s *Service) listExports(_ context.Context, req *api.Request) (any, error) {
	s.mu.Lock()
	exporters := s.exporters
	s.mu.Unlock()
	var list []Export
	for _, e := range exporters {
		if e.key.workspace != req.Workspace {
			continue
		}
		e.mu.Lock()
		out, sent := Export{Connection: e.connection, Signal: e.key.signal, Error: e.failure}, e.sent
		e.mu.Unlock()
		for _, seg := range s.store.segments(e.key) {
			if seg.id > sent.segment {
				out.PendingBytes += seg.size
			} else if seg.id == sent.segment {
				out.PendingBytes += seg.size - sent.offset
			}
		}
		list = append(list, out)
	}
	slices.SortFunc(list, func(a, b Export) int {
		return cmp.Or(strings.Compare(a.Connection, b.Connection), strings.Compare(a.Signal, b.Signal))
	})
	return list, nil
}
