package telemetry

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"time"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/call"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
)

const (
	gatewayScope = "agentdrive/gateway"
	traceHeader  = "X-Agentdrive-Trace-Id"
	inputTokens  = "gen_ai.usage.input_tokens"
	outputTokens = "gen_ai.usage.output_tokens"
)

var (
	traceparentForm = regexp.MustCompile(`^00-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}$`)
	nameForm        = lazyregexp.New(`^[a-z0-9-]{1,64}$`)
)

// observation follows one request through the gateway.
type observation struct {
	http.ResponseWriter
	method, path string
	start        time.Time
	status       int
	firstByte    time.Duration // of the body; 0 if it is empty
	duration     time.Duration
	aborted      bool
}

func (o *observation) Unwrap() http.ResponseWriter { return o.ResponseWriter }

func (o *observation) WriteHeader(status int) {
	if o.status < http.StatusOK {
		o.status = status
	}
	o.ResponseWriter.WriteHeader(status)
}

func (o *observation) Write(p []byte) (int, error) {
	if o.firstByte == 0 && len(p) > 0 {
		o.firstByte = time.Since(o.start)
	}
	return o.ResponseWriter.Write(p)
}

func (o *observation) failed() bool { return o.status >= http.StatusBadRequest || o.aborted }

// Observe serves a request and records its metrics, a span and a log record. The
// many small requests to sandboxes get the last two only as part of a caller's trace.
func (s *Service) Observe(c *call.Call, w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
	Measure(c, w, r, serve, s.Record)
}

// Record keeps the outcome of a request that any replica has served.
func (s *Service) Record(o call.Outcome) {
	s.count(o)
	if o.Trace != "" {
		s.enqueue(streamKey{o.Workspace, traces}, appendRecord(nil, o.Trace, o.Place, o.Start, o.Span))
		s.enqueue(streamKey{o.Workspace, logs}, appendRecord(nil, o.Trace, o.Place, o.Start+int64(o.Duration), o.Log))
	}
}

// Measure is Observe without a Service.
func Measure(c *call.Call, w http.ResponseWriter, r *http.Request, serve http.HandlerFunc, record func(call.Outcome)) {
	o := &observation{ResponseWriter: w, method: r.Method, path: r.URL.Path, start: time.Now(), aborted: true}
	var span *tracepb.Span
	if c.Kind != "sandboxes" || r.Header.Get("Traceparent") != "" {
		span = startSpan(r.Header)
		w.Header().Set(traceHeader, hex.EncodeToString(span.TraceId))
	}
	defer func() {
		if c.Forwarded || errs.Is(c.Err, errs.NotExist) || !nameForm().MatchString(c.Name) { // anyone can make up names
			return
		}
		o.duration, o.status = time.Since(o.start), cmp.Or(o.status, http.StatusOK)
		out := call.Outcome{
			Workspace: c.Workspace, Place: c.Place(), CallerPlace: c.Caller.Place, Tokens: c.Tokens,
			Status: o.status, Failed: o.failed(), Start: o.start.UnixNano(), FirstByte: o.firstByte, Duration: o.duration,
		}
		if span != nil {
			client, _, _ := net.SplitHostPort(r.RemoteAddr)
			finishSpan(span, c, o, client, &out)
		}
		record(out)
	}()
	serve(o, r)
	o.aborted = false
}

// startSpan continues the trace in h or begins one, and makes the span the parent in h.
func startSpan(h http.Header) *tracepb.Span {
	span := &tracepb.Span{TraceId: make([]byte, 16), SpanId: make([]byte, 8), Kind: tracepb.Span_SPAN_KIND_SERVER}
	rand.Read(span.SpanId)
	if m := traceparentForm.FindStringSubmatch(h.Get("Traceparent")); m != nil {
		span.TraceId, _ = hex.DecodeString(m[1]) // the pattern admits only hex
		span.ParentSpanId, _ = hex.DecodeString(m[2])
	}
	if [16]byte(span.TraceId) == [16]byte{} {
		rand.Read(span.TraceId)
		span.ParentSpanId = nil
	}
	h.Set("Traceparent", fmt.Sprintf("00-%x-%x-01", span.TraceId, span.SpanId))
	return span
}

func finishSpan(span *tracepb.Span, c *call.Call, o *observation, client string, out *call.Outcome) {
	method, path := fmt.Sprintf("%.16s", o.method), fmt.Sprintf("%.256s", o.path)
	span.Name = method + " " + c.Place()
	span.StartTimeUnixNano, span.EndTimeUnixNano = uint64(o.start.UnixNano()), uint64(o.start.Add(o.duration).UnixNano())
	span.Attributes = []*commonpb.KeyValue{
		text("http.request.method", method), text("url.path", path), integer("http.response.status_code", int64(o.status)),
		integer("agentdrive.first_byte_us", o.firstByte.Microseconds()), text("agentdrive.caller", cmp.Or(c.Caller.Place, c.Caller.Name, "anonymous")),
	}
	if client != "" {
		span.Attributes = append(span.Attributes, text("client.address", client))
	}
	for key, value := range c.Attributes {
		span.Attributes = append(span.Attributes, text(key, value))
	}
	message := fmt.Sprintf("%s %s %d %.1f ms", method, path, o.status, milliseconds(o.duration))
	if c.Tokens != (call.Tokens{}) {
		span.Attributes = append(span.Attributes, integer(inputTokens, c.Tokens.Input), integer(outputTokens, c.Tokens.Output))
		message += fmt.Sprintf(", %d input and %d output tokens", c.Tokens.Input, c.Tokens.Output)
	}
	severity := logspb.SeverityNumber_SEVERITY_NUMBER_INFO
	if o.failed() {
		reason := http.StatusText(o.status)
		if refusal, ok := c.Err.(*call.Refusal); ok {
			reason = refusal.Message
		} else if c.Err != nil {
			reason = api.PublicText(c.Err)
		} else if o.aborted {
			reason = "the response was interrupted"
		}
		span.Status = &tracepb.Status{Code: tracepb.Status_STATUS_CODE_ERROR, Message: textValue(reason).GetStringValue()}
		severity, message = logspb.SeverityNumber_SEVERITY_NUMBER_ERROR, message+": "+reason
	}
	log := &logspb.LogRecord{TimeUnixNano: span.EndTimeUnixNano, SeverityNumber: severity, Body: textValue(message), TraceId: span.TraceId, SpanId: span.SpanId}
	resource, scope := resourceOf(c.Workspace, c.Place(), nil), &commonpb.InstrumentationScope{Name: gatewayScope}
	spanData, spanErr := proto.Marshal(oneSpan(resource, scope, span))
	logData, logErr := proto.Marshal(oneLog(resource, scope, log))
	if spanErr == nil && logErr == nil {
		out.Trace, out.Span, out.Log = hex.EncodeToString(span.TraceId), spanData, logData
	}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
