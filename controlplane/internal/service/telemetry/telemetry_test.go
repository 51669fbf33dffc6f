package telemetry

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/internal/obs"
)

const traceID = "5b8efff798038103d269b633813fc60c"

func open(t testing.TB, dir string) *Service {
	s, err := New(Config{
		Dir: dir, Limit: 1 << 20, Who: apitest.As{Workspace: "w", Place: "agents/a"}, Log: slog.New(slog.DiscardHandler), Metrics: obs.NewRegistry(),
		Collectors: func(context.Context) ([]outbound.Connection, error) { return nil, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func run(s *Service) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() { s.Run(ctx) })
	return func() { cancel(); done.Wait() }
}

func post(s *Service, signal, body string, headers ...string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, Path+"/v1/"+signal, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	s.Wrap(nil).ServeHTTP(w, r)
	return w
}

func spanJSON(trace, name string) string {
	return fmt.Sprintf(`{"resourceSpans":[{"resource":{"attributes":[{"key":"workload.id","value":{"stringValue":"other"}}]},"scopeSpans":[{"spans":[
		{"traceId":%q,"spanId":"EEE19B7EC3C1B174","name":%q,"kind":2,"startTimeUnixNano":"1700000000000000000","endTimeUnixNano":"1700000001000000000",
		"attributes":[{"key":"list","value":{"arrayValue":{"values":[{"intValue":"1"},{"doubleValue":"NaN"}]}}}]}]}]}]}`, trace, name)
}

func TestReceiveAndQuery(t *testing.T) {
	s := open(t, t.TempDir())
	var zipped, bomb bytes.Buffer
	for to, text := range map[*bytes.Buffer]string{&zipped: spanJSON(traceID, "step"), &bomb: strings.Repeat(" ", maxBody+1)} {
		z := gzip.NewWriter(to)
		_, _ = io.WriteString(z, text)
		z.Close()
	}
	for want, got := range map[string]*httptest.ResponseRecorder{
		"200 {}": post(s, traces, zipped.String(), "Content-Encoding", "gzip"),
		"200 {": post(s, logs,
			`{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"traceId":"`+traceID+
				`","severityNumber":13,"body":{"stringValue":"<b>\n"}}]}]}]}`),
		`"rejectedSpans":"1"`:          post(s, traces, spanJSON("abcd", "short")),
		"exceeds 256 KiB":              post(s, traces, spanJSON(traceID, strings.Repeat("x", maxRecord))),
		"metrics are not stored":       post(s, metrics, "", "Content-Type", protobufType),
		`400 {"code":400,"error":"inv`: post(s, traces, "\xff", "Content-Type", protobufType),
		"413 ":                         post(s, traces, bomb.String(), "Content-Encoding", "gzip"),
		"415 ":                         post(s, traces, "", "Content-Type", "text/plain"),
	} {
		if text := fmt.Sprint(got.Code, " ", got.Body); !strings.Contains(text, want) {
			t.Errorf("want %s in %s", want, text)
		}
	}
	c := apitest.New(t, apitest.Admin, s)
	var trace Trace
	answer := c.Do(http.MethodGet, "/v0/observability/traces/"+strings.ToUpper(traceID), nil)
	if err := json.Unmarshal(answer.Body, &trace); err != nil {
		t.Fatalf("%v in %s", err, answer.Body)
	}
	if len(trace.Spans) != 1 || len(trace.Logs) != 1 {
		t.Fatalf("the trace has %d spans and %d log records, want one of each", len(trace.Spans), len(trace.Logs))
	}
	for _, field := range []struct{ name, got, want string }{
		{"workload", fmt.Sprint(trace.Workload), fmt.Sprint(Workload{"agents", "a"})},
		{"duration", fmt.Sprint(trace.DurationMs), "1000"},
		{"span ID", trace.Spans[0].SpanID, "eee19b7ec3c1b174"},
		{"list attribute", trace.Spans[0].Attributes["list"], `[1,"NaN"]`},
		{"log message", trace.Logs[0].Message, "<b>\n"},
	} {
		if field.got != field.want {
			t.Errorf("the %s is %q, want %q", field.name, field.got, field.want)
		}
	}
	for query, want := range map[string]string{
		"traces?workloadId=a": traceID, "traces?resourceType=models": "[]", "traces?workspace=v": "[]", "traces/" + traceID + "?workspace=v": "not found",
		"log-records?search=<B": traceID, "log-records?search=z": "[]",
		"traces?start=yesterday": "must be a time", "traces?limit=0": "from 1 to", "traces/x": "32 hex",
	} {
		if got := c.Do(http.MethodGet, "/v0/observability/"+query, nil).Body; !strings.Contains(string(got), want) {
			t.Errorf("%s: %s", query, got)
		}
	}
}

func FuzzReceive(f *testing.F) {
	f.Add(spanJSON(traceID, "a"), true)
	f.Add("\x0a\x04\x12\x02\x12\x00", false)
	s := open(f, f.TempDir())
	f.Fuzz(func(t *testing.T, body string, isJSON bool) {
		for _, signal := range []string{traces, logs} {
			if w := post(s, signal, body, "Content-Type", map[bool]string{true: "application/json", false: protobufType}[isJSON]); w.Code >= 500 {
				t.Error(w.Body)
			}
		}
	})
}

func TestMetricsSurviveARestart(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		s := open(t, dir)
		stop := run(s)
		for i := 1; i <= 1000; i++ {
			c := &call.Call{Workspace: "w", Kind: "models", Name: "m", Tokens: call.Tokens{Input: 2, Output: 3}}
			c.Caller.Place = "agents/a"
			s.Observe(c, httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil), func(w http.ResponseWriter, _ *http.Request) {
				time.Sleep(time.Duration(i) * time.Millisecond)
				if i%100 == 0 {
					w.WriteHeader(http.StatusTooManyRequests)
				}
			})
		}
		check := func(s *Service) {
			reply, err := s.metrics(t.Context(), &api.Request{Workspace: "w", Query: url.Values{}})
			list := reply.(Metrics).Workloads
			if err != nil || len(list) != 2 {
				t.Fatalf("%+v, %v", reply, err)
			}
			agent, m := list[0], list[1]
			if agent.TotalTokens != 5000 || agent.Requests != 0 || m.Requests != 1000 || m.Errors != 10 ||
				m.Statuses[200] != 990 || m.OutputTokens != 3000 || len(m.Series) != 9 {
				t.Errorf("%+v", list)
			}
			for want, got := range map[float64]float64{500.5: m.Latency.Average, 500: m.Latency.P50, 900: m.Latency.P90, 990: m.Latency.P99} {
				if math.Abs(got/want-1) > 0.02 {
					t.Errorf("%v instead of %v", got, want)
				}
			}
		}
		check(s)
		stop()
		check(open(t, dir))
	})
}

func TestStoreStaysWithinItsLimit(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir)
	quiet, noisy := streamKey{"quiet", logs}, streamKey{"noisy", logs}
	write := func(key streamKey, n int) {
		if err := s.write(key, bytes.Repeat(appendRecord(nil, "", "agents/a", int64(n), make([]byte, 1000)), n)); err != nil {
			t.Fatal(err)
		}
	}
	write(quiet, 10)
	torn, _ := os.OpenFile(s.store.path(quiet, s.store.segments(quiet)[0].id), os.O_APPEND|os.O_WRONLY, 0)
	_, _ = torn.WriteString("- agents/a 1 AAA")
	torn.Close()
	for range 5 {
		s = open(t, dir)
		write(noisy, 1500) // twice the limit
		write(quiet, 1)
	}
	var size int64
	err := filepath.WalkDir(dir, func(name string, _ fs.DirEntry, _ error) error {
		if info, err := os.Stat(name); err == nil && !info.IsDir() {
			size += info.Size()
		}
		return nil
	})
	kept := 0
	if err != nil || s.store.scan(quiet, time.Time{}, func(r record) bool {
		kept += len(r.payload())
		return true
	}) != nil || kept != 15000 || size > s.Limit || size < s.Limit*9/10 {
		t.Errorf("%d bytes on disk; the quiet workspace kept %d", size, kept)
	}
}

func TestUnwritableStore(t *testing.T) {
	dir := t.TempDir()
	s, obstacle := open(t, dir), filepath.Join(dir, "w")
	if err := os.WriteFile(obstacle, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	during := post(s, traces, spanJSON(traceID, "a")).Code
	os.Remove(obstacle)
	if after := post(s, traces, spanJSON(traceID, "a")).Code; during != http.StatusServiceUnavailable || after != http.StatusOK || s.dropped.Value() != 1 {
		t.Errorf("status %d, then %d; %d dropped", during, after, s.dropped.Value())
	}
}

// collector is an http.RoundTripper that keeps the names of the spans.
type collector struct {
	mu     sync.Mutex
	status int
	names  []string
}

func (c *collector) RoundTrip(r *http.Request) (*http.Response, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var data tracepb.TracesData
	body, _ := io.ReadAll(r.Body)
	if c.status == http.StatusOK && proto.Unmarshal(body, &data) == nil &&
		r.URL.String() == "http://collector.test/otlp/v1/traces" && r.Header.Get("Authorization") == "Basic YQ==" {
		for _, group := range data.ResourceSpans {
			c.names = append(c.names, group.ScopeSpans[0].Spans[0].Name)
		}
	}
	return &http.Response{StatusCode: c.status, Body: http.NoBody}, nil
}

func TestExportResumesAfterOutagesAndRestarts(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		c := &collector{}
		for i, status := range []int{200, 503, 401, 200, 400, 200} {
			s := open(t, dir)
			c.status, s.Transport, s.Collectors = status, c, func(context.Context) ([]outbound.Connection, error) {
				return []outbound.Connection{{
					Workspace: "w", Name: "c", UID: "u", Config: map[string]string{outbound.Endpoint: "http://collector.test/otlp/"},
					Secret: map[string]string{headersKey: "a=b, Authorization=Basic%20YQ=="},
				}}, nil
			}
			stop := run(s)
			post(s, traces, spanJSON(traceID, fmt.Sprint(i)))
			time.Sleep(time.Minute)
			stop()
			reply, _ := s.listExports(t.Context(), &api.Request{Workspace: "w"})
			if e := reply.([]Export)[1]; (e.Error == "") != (status == 200) || (e.PendingBytes > 0) != (status > 400) {
				t.Errorf("status %d: %+v", status, e)
			}
		}
		if got := fmt.Sprint(c.names); got != "[0 1 2 3 5]" {
			t.Errorf("the collector got %s", got)
		}
	})
}
