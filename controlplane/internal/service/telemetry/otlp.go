package telemetry

import (
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/requestbody"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
)

// Path is the OTLP/HTTP endpoint on the API's address.
const Path = "/v0/otlp"

const (
	maxBody   = 4 << 20 // after decompression
	maxRecord = 256 << 10
	// maxBatch bounds a request in its stored form, in which each record repeats its resource.
	maxBatch     = 32 << 20
	protobufType = "application/x-protobuf"
)

// Wrap serves OTLP/HTTP and passes all other requests to next.
func (s *Service) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		signal, ok := strings.CutPrefix(r.URL.Path, Path+"/v1/")
		if !ok || !slices.Contains([]string{traces, logs, metrics}, signal) {
			next.ServeHTTP(w, r)
		} else if err := s.receive(signal, w, r); err != nil {
			api.WriteError(w, err)
		}
	})
}

func (s *Service) receive(signal string, w http.ResponseWriter, r *http.Request) error {
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		return &api.Problem{Status: http.StatusMethodNotAllowed, Message: "OTLP uses POST"}
	}
	who, err := s.Who.Authenticate(r, r.Header.Get("X-Blaxel-Workspace"))
	if err != nil {
		return err
	}
	kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	if kind != protobufType && kind != "application/json" {
		return &api.Problem{Status: http.StatusUnsupportedMediaType, Message: "set Content-Type to application/x-protobuf or application/json"}
	}
	body, err := readBody(w, r)
	if err != nil {
		return err
	}
	b := &batch{who: who, json: kind != protobufType}
	if signal == metrics { // the public SDKs always send them, and would log an error every minute
		b.warning = "metrics are not stored; only traces and logs are"
		b.respond(w, signal)
		return nil
	}
	select { // decoding takes many times the memory of the body
	case s.decoders <- struct{}{}:
	case <-r.Context().Done():
		return errs.E("", errs.Canceled, "", r.Context().Err())
	}
	if signal == traces {
		err = b.addTraces(body)
	} else {
		err = b.addLogs(body)
	}
	if err == nil {
		if err = s.write(streamKey{who.Workspace, signal}, b.lines); err != nil {
			err = errs.E("", errs.Unavailable, "cannot write to the telemetry directory; see the server's log", err)
		}
	}
	<-s.decoders
	if err == nil {
		b.respond(w, signal)
	}
	return err
}

var errTooLarge = &api.Problem{Status: http.StatusRequestEntityTooLarge, Message: "the batch is too large; send at most 4 MiB, with fewer records"}

func readBody(w http.ResponseWriter, r *http.Request) (data []byte, err error) {
	var body io.Reader = http.MaxBytesReader(w, r.Body, 2*maxBody)
	switch strings.ToLower(r.Header.Get("Content-Encoding")) {
	case "gzip":
		body, err = gzip.NewReader(body)
	case "", "identity":
	default:
		return nil, &api.Problem{Status: http.StatusUnsupportedMediaType, Message: "the only supported Content-Encoding is gzip"}
	}
	if err == nil {
		data, err = requestbody.Read(w, r, io.LimitReader(body, maxBody+1))
	}
	if errors.Is(err, requestbody.ErrNoMemory) {
		return nil, err
	} else if err != nil {
		return nil, errs.Invalidf("cannot read the body: %v", err)
	} else if len(data) > maxBody {
		return nil, errTooLarge
	}
	return data, nil
}

// batch turns one export request into records. TracesData and LogsData have the
// same encoding as the requests, without needing the packages of the gRPC service.
type batch struct {
	who       identity.Principal
	json      bool
	lines     []byte
	rejected  int
	oversized int // bytes of rejected records
	warning   string
}

func (b *batch) decode(body []byte, into proto.Message) error {
	unmarshal := proto.UnmarshalOptions{RecursionLimit: 64}.Unmarshal
	if b.json {
		unmarshal = protojson.UnmarshalOptions{DiscardUnknown: true, RecursionLimit: 64}.Unmarshal
	}
	if err := unmarshal(body, into); err != nil {
		return errs.Invalidf("invalid OTLP message: %.200v", err)
	}
	return nil
}

// fixIDs undoes protojson's reading of IDs as base64: OTLP writes them in hex.
func (b *batch) fixIDs(ids ...*[]byte) {
	for _, id := range ids {
		if !b.json {
			return
		} else if plain, err := hex.DecodeString(base64.StdEncoding.EncodeToString(*id)); err == nil {
			*id = plain
		}
	}
}

func (b *batch) reject(why string) { b.rejected, b.warning = b.rejected+1, why }

func (b *batch) add(traceID []byte, place string, at uint64, message proto.Message) error {
	payload, err := proto.Marshal(message)
	if err != nil || len(payload) > maxRecord {
		b.reject("a record exceeds 256 KiB")
		if b.oversized += len(payload); b.oversized > maxBatch {
			return errTooLarge
		}
		return nil
	}
	if b.lines = appendRecord(b.lines, hex.EncodeToString(traceID), place, int64(at), payload); len(b.lines) > maxBatch {
		return errTooLarge
	}
	return nil
}

func (b *batch) addTraces(body []byte) error {
	var data tracepb.TracesData
	if err := b.decode(body, &data); err != nil {
		return err
	}
	for _, group := range data.ResourceSpans {
		resource, place := b.identify(group.Resource)
		for _, scope := range group.ScopeSpans {
			for _, span := range scope.Spans {
				b.fixIDs(&span.TraceId, &span.SpanId, &span.ParentSpanId)
				for _, link := range span.Links {
					b.fixIDs(&link.TraceId, &link.SpanId)
				}
				if len(span.TraceId) != 16 || len(span.SpanId) != 8 {
					b.reject("a span has an invalid trace ID or span ID")
				} else if err := b.add(span.TraceId, place, span.StartTimeUnixNano, oneSpan(resource, scope.Scope, span)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (b *batch) addLogs(body []byte) error {
	var data logspb.LogsData
	if err := b.decode(body, &data); err != nil {
		return err
	}
	for _, group := range data.ResourceLogs {
		resource, place := b.identify(group.Resource)
		for _, scope := range group.ScopeLogs {
			for _, log := range scope.LogRecords {
				b.fixIDs(&log.TraceId, &log.SpanId)
				if len(log.TraceId) != 16 || [16]byte(log.TraceId) == [16]byte{} {
					log.TraceId, log.SpanId = nil, nil
				}
				at := cmp.Or(log.TimeUnixNano, log.ObservedTimeUnixNano, uint64(time.Now().UnixNano()))
				if err := b.add(log.TraceId, place, at, oneLog(resource, scope.Scope, log)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// oneSpan is a stored payload. Payloads can be concatenated to an export request.
func oneSpan(r *resourcepb.Resource, scope *commonpb.InstrumentationScope, span *tracepb.Span) *tracepb.TracesData {
	return &tracepb.TracesData{ResourceSpans: []*tracepb.ResourceSpans{{
		Resource: r, ScopeSpans: []*tracepb.ScopeSpans{{Scope: scope, Spans: []*tracepb.Span{span}}},
	}}}
}

func oneLog(r *resourcepb.Resource, scope *commonpb.InstrumentationScope, log *logspb.LogRecord) *logspb.LogsData {
	return &logspb.LogsData{ResourceLogs: []*logspb.ResourceLogs{{
		Resource: r, ScopeLogs: []*logspb.ScopeLogs{{Scope: scope, LogRecords: []*logspb.LogRecord{log}}},
	}}}
}

var (
	placeForm = lazyregexp.New(`^(agents|functions|jobs|sandboxes)/[a-z0-9-]{1,64}$`)
	notInName = regexp.MustCompile(`[^a-z0-9]+`)
)

// identify names a resource's workload. A workload cannot speak for another, but a
// caller with an API key can.
func (b *batch) identify(r *resourcepb.Resource) (*resourcepb.Resource, string) {
	claimed := attributeMap(r.GetAttributes())
	place := claimed["workload.type"] + "/" + claimed["workload.id"]
	if b.who.Place != "" {
		place = b.who.Place
	} else if !placeForm().MatchString(place) {
		place = fmt.Sprintf("external/%.64s", notInName.ReplaceAllString(strings.ToLower(cmp.Or(claimed["service.name"], "unknown")), "-"))
	}
	return resourceOf(b.who.Workspace, place, r.GetAttributes()), place
}

// resourceOf has the attributes that the public SDKs set, and the others given.
func resourceOf(workspace, place string, others []*commonpb.KeyValue) *resourcepb.Resource {
	kind, name, _ := strings.Cut(place, "/")
	r := &resourcepb.Resource{Attributes: []*commonpb.KeyValue{text("workspace", workspace), text("workload.type", kind), text("workload.id", name)}}
	named := false
	for _, a := range others {
		named = named || a.Key == "service.name"
		if a.Key != "workspace" && a.Key != "workload.type" && a.Key != "workload.id" {
			r.Attributes = append(r.Attributes, a)
		}
	}
	if !named {
		r.Attributes = append(r.Attributes, text("service.name", name))
	}
	return r
}

func textValue(s string) *commonpb.AnyValue {
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: strings.ToValidUTF8(s, "\ufffd")}}
}

func text(key, value string) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: textValue(value)}
}

func integer(key string, value int64) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: value}}}
}

// respond writes an export response, whose only field is partial_success.
func (b *batch) respond(w http.ResponseWriter, signal string) {
	kind, body := protobufType, []byte(nil)
	if b.json {
		kind, body = "application/json", []byte("{}")
	}
	if b.warning != "" && b.json {
		field := map[string]string{traces: "rejectedSpans", logs: "rejectedLogRecords", metrics: "rejectedDataPoints"}[signal]
		body, _ = json.Marshal(map[string]map[string]string{"partialSuccess": {field: fmt.Sprint(b.rejected),
			"errorMessage": b.warning}}) // strings always encode
	} else if b.warning != "" {
		partial := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(b.rejected))
		partial = protowire.AppendString(protowire.AppendTag(partial, 2, protowire.BytesType), b.warning)
		body = protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), partial)
	}
	w.Header().Set("Content-Type", kind)
	_, _ = w.Write(body) // fails only if the client has left
}
