package telemetry

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

const (
	maxResults    = 1000
	maxReplyBytes = 16 << 20 // of the stored records in one response
)

// Trace summarizes the spans of one trace.
type Trace struct {
	TraceID string `json:"traceId"`
	Name    string `json:"name" doc:"Of the earliest span, as is the workload"`
	Workload
	StartTime    string      `json:"startTime"`
	DurationMs   float64     `json:"durationMs"`
	SpanCount    int         `json:"spanCount"`
	Error        bool        `json:"error" doc:"Whether any span failed"`
	InputTokens  int64       `json:"inputTokens" doc:"As the gateway counted them"`
	OutputTokens int64       `json:"outputTokens"`
	Spans        []Span      `json:"spans,omitempty" doc:"By start time; not in lists"`
	Logs         []LogRecord `json:"logs,omitempty" doc:"Oldest first; not in lists"`
	Truncated    bool        `json:"truncated,omitempty" doc:"There are more spans than were returned"`

	start, end uint64
}

// Span is one operation of a trace.
type Span struct {
	SpanID       string `json:"spanId"`
	ParentSpanID string `json:"parentSpanId,omitempty"`
	Name         string `json:"name"`
	Workload
	StartTime  string            `json:"startTime"`
	OffsetMs   float64           `json:"offsetMs" doc:"Since the start of the trace"`
	DurationMs float64           `json:"durationMs"`
	Error      bool              `json:"error"`
	Message    string            `json:"message,omitempty"`
	Attributes map[string]string `json:"attributes"`
	Events     []Event           `json:"events,omitempty"`

	start uint64
}

// Event is something that happened during a span.
type Event struct {
	Time       string            `json:"time"`
	Name       string            `json:"name"`
	Attributes map[string]string `json:"attributes"`
}

// LogRecord is an OpenTelemetry log record, or the gateway's record of a request.
type LogRecord struct {
	Timestamp string `json:"timestamp"`
	Workload
	Severity   int               `json:"severity" doc:"As in OpenTelemetry: 9 is INFO, 13 WARN, 17 ERROR"`
	Message    string            `json:"message"`
	TraceID    string            `json:"traceId,omitempty"`
	SpanID     string            `json:"spanId,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
}

type filter struct {
	kind, name, trace, search string
	start, end                time.Time
	limit                     int
}

var traceForm = regexp.MustCompile(`^([0-9a-f]{32})?$`)

func parseFilter(q url.Values) (f filter, err error) {
	f = filter{
		kind: strings.ToLower(q.Get("resourceType")), name: q.Get("workloadId"),
		trace: strings.ToLower(q.Get("traceId")), search: strings.ToLower(q.Get("search")),
	}
	if f.limit, err = strconv.Atoi(cmp.Or(q.Get("limit"), "100")); err != nil || f.limit < 1 || f.limit > maxResults {
		return f, errs.Invalidf("limit must be from 1 to %d", maxResults)
	}
	for name, to := range map[string]*time.Time{"start": &f.start, "end": &f.end} {
		if *to, err = time.Parse(time.RFC3339, q.Get(name)); err != nil {
			*to, err = time.Parse(time.RFC3339, q.Get(name)+"Z")
		}
		if q.Get(name) != "" && (err != nil || to.Year() < 2000 || to.Year() > 2200) {
			return f, errs.Invalidf("%s must be a time such as 2026-01-02T15:04:05Z", name)
		}
	}
	if f.start.After(cmp.Or(f.end, time.Now())) {
		return f, errs.Invalidf("start is after the end")
	} else if !traceForm.MatchString(f.trace) {
		return f, errs.Invalidf("a trace ID has 32 hexadecimal digits")
	}
	return f, nil
}

func (f filter) matches(r record) bool {
	kind, name, _ := bytes.Cut(r.place, []byte("/"))
	return (f.trace == "" || f.trace == string(r.trace)) && (f.kind == "" || f.kind == string(kind)) && (f.name == "" || f.name == string(name)) &&
		(f.start.IsZero() || r.time >= f.start.UnixNano()) && (f.end.IsZero() || r.time <= f.end.UnixNano())
}

// render writes a value as text, with arrays and maps as JSON.
func render(v *commonpb.AnyValue) string {
	if s, ok := plain(v).(string); ok || v.GetValue() == nil {
		return s
	}
	text, _ := json.Marshal(plain(v)) // has no floats, so it cannot fail
	return string(text)
}

func plain(v *commonpb.AnyValue) any {
	switch v := v.GetValue().(type) {
	case *commonpb.AnyValue_StringValue:
		return v.StringValue
	case *commonpb.AnyValue_BoolValue:
		return v.BoolValue
	case *commonpb.AnyValue_IntValue:
		return v.IntValue
	case *commonpb.AnyValue_DoubleValue:
		return fmt.Sprint(v.DoubleValue)
	case *commonpb.AnyValue_BytesValue:
		return base64.StdEncoding.EncodeToString(v.BytesValue)
	case *commonpb.AnyValue_ArrayValue:
		items := []any{}
		for _, item := range v.ArrayValue.GetValues() {
			items = append(items, plain(item))
		}
		return items
	case *commonpb.AnyValue_KvlistValue:
		fields := map[string]any{}
		for _, field := range v.KvlistValue.GetValues() {
			fields[field.Key] = plain(field.Value)
		}
		return fields
	}
	return nil
}

func attributeMap(list []*commonpb.KeyValue) map[string]string {
	out := map[string]string{}
	for _, a := range list {
		out[a.Key] = render(a.Value)
	}
	return out
}

func timestamp(nanos uint64) string { return object.Time(time.Unix(0, int64(nanos))) }

func between(start, end uint64) float64 { return milliseconds(time.Duration(max(end, start) - start)) }

// add includes a stored span in the summary, and returns it, or nil if it is damaged.
func (t *Trace) add(r record) *tracepb.Span {
	var data tracepb.TracesData
	if proto.Unmarshal(r.payload(), &data) != nil || len(data.ResourceSpans) != 1 || len(data.ResourceSpans[0].ScopeSpans) != 1 {
		return nil
	}
	scope := data.ResourceSpans[0].ScopeSpans[0]
	if len(scope.Spans) != 1 {
		return nil
	}
	span := scope.Spans[0]
	if t.SpanCount++; t.SpanCount == 1 || span.StartTimeUnixNano < t.start {
		t.start, t.Name, t.Workload = span.StartTimeUnixNano, span.Name, workloadAt(string(r.place))
	}
	t.end, t.Error = max(t.end, span.EndTimeUnixNano), t.Error || span.Status.GetCode() == tracepb.Status_STATUS_CODE_ERROR
	t.StartTime, t.DurationMs = timestamp(t.start), between(t.start, t.end)
	for _, a := range span.Attributes {
		if ours := scope.Scope.GetName() == gatewayScope; ours && a.Key == inputTokens { // a client's own span repeats them
			t.InputTokens += a.Value.GetIntValue()
		} else if ours && a.Key == outputTokens {
			t.OutputTokens += a.Value.GetIntValue()
		}
	}
	return span
}

// listTraces picks the traces first, then collects their spans, which may have arrived at any time.
func (s *Service) listTraces(_ context.Context, req *api.Request) (any, error) {
	f, err := parseFilter(req.Query)
	if err != nil {
		return nil, err
	}
	s.flush()
	key, found := streamKey{req.Workspace, traces}, map[string]*Trace{}
	err = s.store.scan(key, f.start, func(r record) bool {
		if f.matches(r) && found[string(r.trace)] == nil {
			found[string(r.trace)] = &Trace{TraceID: string(r.trace)}
		}
		return len(found) < f.limit
	})
	if err == nil {
		err = s.store.scan(key, time.Time{}, func(r record) bool {
			if t := found[string(r.trace)]; t != nil {
				t.add(r)
			}
			return len(found) > 0
		})
	}
	list := []Trace{}
	for _, t := range found {
		if t.SpanCount > 0 {
			list = append(list, *t)
		}
	}
	slices.SortFunc(list, func(a, b Trace) int { return cmp.Compare(b.start, a.start) })
	return list, err
}

func (s *Service) getTrace(_ context.Context, req *api.Request) (any, error) {
	f, err := parseFilter(url.Values{"traceId": {req.Path["traceId"]}, "limit": {strconv.Itoa(maxResults)}})
	if err != nil {
		return nil, err
	}
	s.flush()
	t, size := Trace{TraceID: f.trace}, 0
	err = s.store.scan(streamKey{req.Workspace, traces}, time.Time{}, func(r record) bool {
		if !f.matches(r) {
			return true
		}
		span := t.add(r)
		if size += len(r.encoded); size > maxReplyBytes {
			t.Truncated = true
		} else if span != nil {
			t.Spans = append(t.Spans, renderSpan(span, string(r.place)))
		}
		return true
	})
	if err != nil || t.SpanCount == 0 {
		return nil, cmp.Or[error](err, errs.E("", errs.NotExist, "trace "+f.trace+" not found; old traces are removed when the store is full", nil))
	}
	slices.SortFunc(t.Spans, func(a, b Span) int { return cmp.Compare(a.start, b.start) })
	for i, span := range t.Spans {
		t.Spans[i].OffsetMs = between(t.start, span.start)
	}
	t.Logs, err = s.findLogs(req.Workspace, f)
	slices.Reverse(t.Logs)
	return t, err
}

func renderSpan(span *tracepb.Span, place string) Span {
	out := Span{
		SpanID: hex.EncodeToString(span.SpanId), ParentSpanID: hex.EncodeToString(span.ParentSpanId), Name: span.Name, Workload: workloadAt(place),
		StartTime: timestamp(span.StartTimeUnixNano), DurationMs: between(span.StartTimeUnixNano, span.EndTimeUnixNano), start: span.StartTimeUnixNano,
		Error: span.Status.GetCode() == tracepb.Status_STATUS_CODE_ERROR, Message: span.Status.GetMessage(), Attributes: attributeMap(span.Attributes),
	}
	for _, e := range span.Events {
		out.Events = append(out.Events, Event{timestamp(e.TimeUnixNano), e.Name, attributeMap(e.Attributes)})
	}
	return out
}

func (s *Service) listLogs(_ context.Context, req *api.Request) (any, error) {
	f, err := parseFilter(req.Query)
	if err != nil {
		return nil, err
	}
	s.flush()
	return s.findLogs(req.Workspace, f)
}

// findLogs returns the newest first.
func (s *Service) findLogs(workspace string, f filter) (list []LogRecord, err error) {
	size := 0
	err = s.store.scan(streamKey{workspace, logs}, f.start, func(r record) bool {
		var data logspb.LogsData
		if !f.matches(r) || proto.Unmarshal(r.payload(), &data) != nil || len(data.ResourceLogs) != 1 || len(data.ResourceLogs[0].ScopeLogs) != 1 {
			return true
		}
		for _, log := range data.ResourceLogs[0].ScopeLogs[0].LogRecords {
			if message := render(log.Body); strings.Contains(strings.ToLower(message), f.search) {
				size += len(r.encoded)
				list = append(list, LogRecord{
					Timestamp: timestamp(uint64(r.time)), Workload: workloadAt(string(r.place)), Severity: int(log.SeverityNumber), Message: message,
					TraceID: hex.EncodeToString(log.TraceId), SpanID: hex.EncodeToString(log.SpanId), Attributes: attributeMap(log.Attributes),
				})
			}
		}
		return len(list) < f.limit && size < maxReplyBytes
	})
	slices.SortStableFunc(list, func(a, b LogRecord) int { return strings.Compare(b.Timestamp, a.Timestamp) })
	return list, err
}
