package telemetry

import (
	"context"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/object"
)

// growth is the ratio of a bucket's bounds; a percentile is within 2% of the true one.
const growth = 1.04

const maxPoints = 60

// histogram counts durations in logarithmic buckets.
type histogram struct {
	Buckets map[int]int64 `json:"b,omitempty"`
	Sum     time.Duration `json:"s,omitempty"`
}

func (h *histogram) observe(d time.Duration) {
	h.merge(histogram{map[int]int64{int(math.Log(float64(max(d, 1))) / math.Log(growth)): 1}, d})
}

func (h *histogram) merge(o histogram) {
	if h.Buckets == nil {
		h.Buckets = map[int]int64{}
	}
	for bucket, n := range o.Buckets {
		h.Buckets[bucket] += n
	}
	h.Sum += o.Sum
}

// Latency summarizes durations in milliseconds.
type Latency struct {
	Average float64 `json:"average"`
	P50     float64 `json:"p50"`
	P90     float64 `json:"p90"`
	P99     float64 `json:"p99"`
}

func (h histogram) summary() (l Latency) {
	var total, seen int64
	for _, n := range h.Buckets {
		total += n
	}
	for _, bucket := range slices.Sorted(maps.Keys(h.Buckets)) {
		for percent, p := range map[int64]*float64{50: &l.P50, 90: &l.P90, 99: &l.P99} {
			if seen*100 < total*percent {
				*p = milliseconds(time.Duration(math.Pow(growth, float64(bucket)+0.5)))
			}
		}
		seen += h.Buckets[bucket]
	}
	l.Average = milliseconds(h.Sum / time.Duration(max(total, 1)))
	return l
}

// tally is what one workload did in some time.
type tally struct {
	Statuses  map[int]int64 `json:"statuses,omitempty"`
	Requests  int64         `json:"requests,omitempty"`
	Errors    int64         `json:"errors,omitempty"`
	Latency   histogram     `json:"latency,omitzero"`
	FirstByte histogram     `json:"firstByte,omitzero"`
	Tokens    call.Tokens   `json:"tokens,omitzero"`
}

func (t *tally) merge(o *tally) {
	if t.Statuses == nil {
		t.Statuses = map[int]int64{}
	}
	for status, n := range o.Statuses {
		t.Statuses[status] += n
	}
	t.Requests, t.Errors, t.Tokens = t.Requests+o.Requests, t.Errors+o.Errors, t.Tokens.Plus(o.Tokens)
	t.Latency.merge(o.Latency)
	t.FirstByte.merge(o.FirstByte)
}

type tallyKey struct {
	workspace, place string
	minute           int64 // in Unix nanoseconds
}

// tallyOf returns the entry of a map, which it adds if necessary.
func tallyOf[K comparable](m map[K]*tally, key K) *tally {
	if m[key] == nil {
		m[key] = &tally{Statuses: map[int]int64{}}
	}
	return m[key]
}

// count attributes tokens both to the model and to the workload that called it.
func (s *Service) count(o call.Outcome) {
	minute := time.Now().Truncate(time.Minute).UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	t := tallyOf(s.tallies, tallyKey{o.Workspace, o.Place, minute})
	t.Requests++
	t.Statuses[o.Status]++
	if o.Failed {
		t.Errors++
	} else if o.FirstByte > 0 {
		t.FirstByte.observe(o.FirstByte)
	}
	t.Latency.observe(o.Duration)
	t.Tokens = t.Tokens.Plus(o.Tokens)
	if o.CallerPlace != "" && o.Tokens != (call.Tokens{}) {
		caller := tallyOf(s.tallies, tallyKey{o.Workspace, o.CallerPlace, minute})
		caller.Tokens = caller.Tokens.Plus(o.Tokens)
	}
}

// storeTallies moves the minutes that began before a time from memory to the store.
func (s *Service) storeTallies(before time.Time) {
	s.moving.Lock()
	defer s.moving.Unlock()
	lines := map[string][]byte{}
	s.mu.Lock()
	for key, t := range s.tallies {
		if key.minute < before.UnixNano() {
			payload, _ := json.Marshal(t) // cannot fail for this type
			lines[key.workspace] = appendRecord(lines[key.workspace], "", key.place, key.minute, payload)
			delete(s.tallies, key)
		}
	}
	s.mu.Unlock()
	for workspace, data := range lines {
		_ = s.write(streamKey{workspace, metrics}, data) // logged and counted there
	}
}

// Metrics covers a period.
type Metrics struct {
	Start       string            `json:"start"`
	End         string            `json:"end"`
	StepSeconds int               `json:"stepSeconds" doc:"The length of each point of a series"`
	Workloads   []WorkloadMetrics `json:"workloads"`
}

// WorkloadMetrics is the summary of one workload.
type WorkloadMetrics struct {
	Workload
	Counts
	RequestsPerSecond float64       `json:"requestsPerSecond"`
	Statuses          map[int]int64 `json:"statuses"`
	FirstByte         Latency       `json:"firstByteMs" doc:"Until the first byte of a successful response's body"`
	Series            []Point       `json:"series" doc:"Oldest first; steps without activity are left out"`
}

// Counts are the figures that a summary and a point share.
type Counts struct {
	Requests     int64   `json:"requests"`
	Errors       int64   `json:"errors" doc:"Responses with a status of 400 or more, and interrupted ones"`
	Latency      Latency `json:"latencyMs"`
	InputTokens  int64   `json:"inputTokens"`
	OutputTokens int64   `json:"outputTokens"`
	TotalTokens  int64   `json:"totalTokens"`
}

// Point is one step of a series.
type Point struct {
	Time string `json:"time"`
	Counts
}

// Workload names where a record comes from.
type Workload struct {
	ResourceType string `json:"resourceType"`
	WorkloadID   string `json:"workloadId"`
}

func workloadAt(place string) Workload {
	kind, name, _ := strings.Cut(place, "/")
	return Workload{kind, name}
}

func (t *tally) counts() Counts {
	return Counts{t.Requests, t.Errors, t.Latency.summary(), t.Tokens.Input, t.Tokens.Output, t.Tokens.Input + t.Tokens.Output}
}

func (s *Service) metrics(_ context.Context, req *api.Request) (any, error) {
	f, err := parseFilter(req.Query)
	if err != nil {
		return nil, err
	}
	if f.end.IsZero() {
		f.end = time.Now()
	}
	if f.start.IsZero() {
		f.start = f.end.Add(-time.Hour + time.Minute)
	}
	f.start = f.start.Truncate(time.Minute)
	step := (f.end.Sub(f.start) / maxPoints).Truncate(time.Minute) + time.Minute
	series := map[string]map[int64]*tally{}
	add := func(place string, minute int64, t *tally) {
		if series[place] == nil {
			series[place] = map[int64]*tally{}
		}
		tallyOf(series[place], int64(time.Unix(0, minute).Sub(f.start)/step)).merge(t)
	}
	s.moving.RLock()
	defer s.moving.RUnlock()
	s.mu.Lock()
	for key, t := range s.tallies {
		if key.workspace == req.Workspace && f.matches(record{place: []byte(key.place), time: key.minute}) {
			add(key.place, key.minute, t)
		}
	}
	s.mu.Unlock()
	err = s.store.scan(streamKey{req.Workspace, metrics}, f.start, func(r record) bool {
		var t tally
		if f.matches(r) && json.Unmarshal(r.payload(), &t) == nil {
			add(string(r.place), r.time, &t)
		}
		return true
	})
	out := Metrics{Start: object.Time(f.start), End: object.Time(f.end), StepSeconds: int(step.Seconds()), Workloads: []WorkloadMetrics{}}
	for _, place := range slices.Sorted(maps.Keys(series)) {
		w, sum := WorkloadMetrics{Workload: workloadAt(place)}, &tally{}
		for _, n := range slices.Sorted(maps.Keys(series[place])) {
			sum.merge(series[place][n])
			w.Series = append(w.Series, Point{object.Time(f.start.Add(time.Duration(n) * step)), series[place][n].counts()})
		}
		w.Counts, w.Statuses, w.FirstByte = sum.counts(), sum.Statuses, sum.FirstByte.summary()
		w.RequestsPerSecond = float64(sum.Requests) / max(f.end.Sub(f.start).Seconds(), 1)
		out.Workloads = append(out.Workloads, w)
	}
	return out, err
}
