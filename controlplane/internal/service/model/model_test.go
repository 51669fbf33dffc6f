package model

import (
	"bytes"
	"io"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/iotest"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/outbound"
)

func TestProviderURLs(t *testing.T) {
	const bearer = "Authorization: Bearer K"
	for _, c := range [][5]string{ // provider, endpoint, path, URL, header
		{"openai", "", "/", "https://api.openai.com/v1/chat/completions", bearer},
		{"openai", "http://llm.test:8000", "/v1/embeddings", "http://llm.test:8000/v1/embeddings", bearer},
		{"openai", "https://llm.test/api/v4/", "/chat/completions", "https://llm.test/api/v4/chat/completions", bearer},
		{"anthropic", "", "/v1/messages", "https://api.anthropic.com/v1/messages", "X-Api-Key: K"},
		{"anthropic", "https://llm.test/anthropic/v1", "/messages", "https://llm.test/anthropic/v1/messages", "Anthropic-Version: 2023-06-01"},
		{"anthropic", "", "/v1/chat/completions", "https://api.anthropic.com/v1/chat/completions", bearer},
		{"mistral", "", "/v1/fim/completions", "https://api.mistral.ai/v1/fim/completions", bearer},
		{"cohere", "", "/v1/chat", "https://api.cohere.com/v1/chat", bearer},
		{"cohere", "", "/chat", "https://api.cohere.com/v2/chat", bearer},
		{"cohere", "", "/compatibility/v1/chat/completions", "https://api.cohere.com/compatibility/v1/chat/completions", bearer},
		{"xai", "", "/v1/responses", "https://api.x.ai/v1/responses", bearer},
		{"deepseek", "", "/chat/completions", "https://api.deepseek.com/v1/chat/completions", bearer},
		{"groq", "", "/openai/v1/chat/completions", "https://api.groq.com/openai/v1/chat/completions", bearer},
		{"cerebras", "", "/v1/completions", "https://api.cerebras.ai/v1/completions", bearer},
		{"hf_public_endpoint", "", "/", "https://router.huggingface.co/v1/chat/completions", bearer},
		{
			"gemini", "", "/v1beta/models/other:streamGenerateContent?alt=sse&key=x",
			"https://generativelanguage.googleapis.com/v1beta/models/M:streamGenerateContent?alt=sse", "X-Goog-Api-Key: K",
		},
		{"gemini", "", "/v1/chat/completions", "https://generativelanguage.googleapis.com/v1beta/openai/chat/completions", bearer},
		{"azure-openai-service", "https://r.test/", "/v1/responses", "https://r.test/openai/v1/responses", "Api-Key: K"},
		{"azure-ai-inference", "https://r.test/models", "/", "https://r.test/models/chat/completions?api-version=2024-05-01-preview", "Api-Key: K"},
		{"azure-marketplace", "https://r.test", "/", "https://r.test/v1/chat/completions", bearer},
		{"aws-bedrock", "https://r.test", "/v1/chat/completions", "https://r.test/openai/v1/chat/completions", bearer},
		{
			"vertexai", "", "/models/other:generateContent",
			"https://aiplatform.googleapis.com/v1/publishers/google/models/M:generateContent", "X-Goog-Api-Key: K",
		},
		{
			"vertexai", "", "/v1beta1/publishers/google/models/other:countTokens",
			"https://aiplatform.googleapis.com/v1beta1/publishers/google/models/M:countTokens", "X-Goog-Api-Key: K",
		},
	} {
		p, _ := providerOf(c[0])
		in, _ := url.Parse(c[2])
		op, err := parseOperation(in.Path)
		if err != nil {
			t.Fatal(err)
		}
		u := upstream{p, outbound.Connection{Config: map[string]string{outbound.Endpoint: c[1]}, Secret: map[string]string{apiKey: "K"}}, "M"}
		to, header, err := u.locate(op, in.Query())
		if name, value, _ := strings.Cut(c[4], ": "); err != nil || to.String() != c[3] || header.Get(name) != value {
			t.Errorf("%s %s: %v %v %v", c[0], c[2], to, header, err)
		}
	}
	vertex, _ := providerOf("vertexai")
	if _, _, err := (upstream{provider: vertex}).locate(operation{path: chatCompletions}, nil); err == nil ||
		!strings.Contains(err.Error(), "generateContent") {
		t.Errorf("chat completions on Vertex AI: %v", err)
	}
	for _, path := range []string{"/v1/../files", "//files", "/v1/a b", "/v1/a?b"} {
		if op, err := parseOperation(path); err == nil {
			t.Errorf("%s was read as %v", path, op)
		}
	}
}

func events(data ...string) string {
	return "data: " + strings.Join(data, "\r\n\r\ndata: ") + "\r\n\r\n"
}

// Each of these reports 12 input and 7 output tokens.
var responses = map[string]string{
	"openai": `{"choices":[{"message":{"content":"hi"}}],"usage":{"prompt_tokens":12,"completion_tokens":7,"total_tokens":19}}`,
	"openai stream": events(`{"choices":[{"delta":{"content":"hi"}}],"usage":null}`,
		`{"choices":[],"usage":{"prompt_tokens":12,"completion_tokens":7}}`, "[DONE]"),
	"responses stream": events(`{"type":"response.output_text.delta","delta":"hi"}`,
		`{"response":{"usage":{"input_tokens":12,"input_tokens_details":{"cached_tokens":5},"output_tokens":7}}}`),
	"anthropic": `{"content":[{"type":"tool_use","input":{"usage":{"input_tokens":999}}}],` +
		`"usage":{"input_tokens":2,"cache_creation_input_tokens":4,"cache_read_input_tokens":6,"output_tokens":7}}`,
	"anthropic stream": events(`{"message":{"usage":{"input_tokens":12,"output_tokens":1}}}`,
		`{"delta":{"text":"hi"}}`, `{"delta":{},"usage":{"output_tokens":7}}`),
	"anthropic compaction": `{"usage":{"input_tokens":2,"output_tokens":3,"iterations":[` +
		`{"type":"compaction","input_tokens":4,"cache_read_input_tokens":6,"output_tokens":4},{"type":"message","input_tokens":2,"output_tokens":3}]}}`,
	"xai reasoning": `{"usage":{"prompt_tokens":12,"completion_tokens":2,"total_tokens":19}}`,
	"groq stream":   events(`{"choices":[{}],"x_groq":{"usage":{"prompt_tokens":12,"completion_tokens":7}}}`),
	"gemini array": `[{"usageMetadata":{"promptTokenCount":12,"totalTokenCount":12}}, ` +
		`{"usageMetadata":{"promptTokenCount":12,"candidatesTokenCount":3,"thoughtsTokenCount":4,"totalTokenCount":19}}]`,
	"cohere v2 stream": events(`{"type":"message-end","delta":{"usage":{"billed_units":{"input_tokens":12.0,` +
		`"output_tokens":7},"tokens":{"input_tokens":80,"output_tokens":9}}}}`),
	"cohere v1 stream": `{"text":"hi"}` + "\n" + `{"response":{"meta":{"billed_units":{"input_tokens":12,"output_tokens":7}}}}` + "\n",
	"long event":       events(`{"choices":[{"delta":{"content":"` + strings.Repeat("x", 40<<10) + `"}}],"usage":{"prompt_tokens":12,"completion_tokens":7}}`),
}

func relayed(body string, hideUsage bool) (string, *meter) {
	res := &http.Response{Header: http.Header{}, Body: io.NopCloser(iotest.HalfReader(strings.NewReader(body)))}
	if strings.HasPrefix(body, "data:") {
		res.Header.Set("Content-Type", "text/event-stream; charset=utf-8")
	}
	w, m := httptest.NewRecorder(), &meter{}
	_ = relay(w, res, m, hideUsage) // neither side can fail
	return w.Body.String(), m
}

func TestUsage(t *testing.T) {
	for name, body := range responses {
		got, m := relayed(body, false)
		for _, complete := range []bool{true, false} { // clients hang up right after the last event
			if tokens, estimated := m.total(400, complete); got != body || estimated || tokens != (call.Tokens{Input: 12, Output: 7}) {
				t.Errorf("%s: %+v, estimated %t; relayed %.200q", name, tokens, estimated, got)
			}
		}
	}
	if got, _ := relayed(responses["openai stream"], true); got != events(`{"choices":[{"delta":{"content":"hi"}}],"usage":null}`, "[DONE]") {
		t.Errorf("without the usage chunk: %q", got)
	}
	_, m := relayed(events(`{"message":{"usage":{"input_tokens":12,"output_tokens":1}}}`, `{"delta":{"text":"sixteen letters."}}`), false)
	if tokens, estimated := m.total(400, false); !estimated || tokens != (call.Tokens{Input: 12, Output: 5}) {
		t.Errorf("an interrupted stream: %+v", tokens)
	}
}

func FuzzRelay(f *testing.F) {
	for _, body := range responses {
		f.Add(body[:min(len(body), 300)])
	}
	f.Fuzz(func(t *testing.T, body string) {
		got, m := relayed(body, false)
		if tokens, _ := m.total(0, true); got != body || tokens.Input < 0 || tokens.Output < 0 {
			t.Errorf("%q, %+v", got, tokens)
		}
	})
}

func encoded(t *testing.T, name, path, contentType, body string) string {
	in := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
	in.Header.Set("Content-Type", contentType)
	r, err := readRequest(httptest.NewRecorder(), in)
	if err != nil {
		return err.Error()
	}
	p, _ := providerOf(name)
	out, _, err := r.encode(upstream{provider: p, model: "M"})
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

func TestRequestsNameTheConfiguredModel(t *testing.T) {
	for _, c := range [][4]string{
		{"openai", "/v1/chat/completions", `{"model":"x","Model":"y","seed":12345678901234567890}`, `{"model":"M","seed":12345678901234567890}`},
		{
			"openai", "/", "\ufeff" + `{"inputs":"hi","stream":true}`,
			`{"messages":[{"role":"user","content":"hi"}],"model":"M","stream":true,"stream_options":{"include_usage":true}}`,
		},
		{"mistral", "/", `{"stream":true}`, `{"model":"M","stream":true}`},
		{"anthropic", "/v1/messages", `{"stream":true}`, `{"model":"M","stream":true}`},
		{"openai", "/", `[1]`, "must be a JSON object"},
	} {
		if got := encoded(t, c[0], c[1], "application/x-www-form-urlencoded", c[2]); !strings.HasSuffix(got, c[3]) {
			t.Errorf("%s: %s", c[2], got)
		}
	}
	var form bytes.Buffer
	w := multipart.NewWriter(&form)
	_, _, _ = w.WriteField("file", "sound"), w.WriteField("model", "costly"), w.Close()
	if got := encoded(t, "openai", "/v1/audio/transcriptions", w.FormDataContentType(), form.String()); strings.Contains(got,
		"costly") || !strings.Contains(got, "\r\nM\r\n") || !strings.Contains(got, "sound") {
		t.Errorf("form: %s", got)
	}
}

func TestEstimatedCharges(t *testing.T) {
	const queued = `{"status":"queued","usage":null}`
	photo := strings.Repeat(`aB3+\/xy`, 50_000)
	for _, c := range []struct {
		request, response string
		input, output     int64 // the input may have 50 more, for the JSON around it
	}{
		{`{"background": true,"max_output_tokens":900}`, queued, 0, 900},
		{`{"background":true}`, queued, 0, backgroundOutput},
		{`{"background":true}`, responses["openai"], 12, 7},
		{`{"background":false}`, "", 0, 0},
		{`{"input":[{"image_url":"data:image/png;base64,PHOTO"},{"source":{"data": "PHOTO=="}}]}`, "", 2 * mediaTokens, 0},
		{`{"input":[{"text":"PHOTO"}]}`, "", 100_000, 0},
		{`{"input":"decode \"PHOTO\""}`, "", 100_000, 0},
		{`{"input":[{"data":"PHOTO and words"}]}`, "", 100_000, 0},
	} {
		w := httptest.NewRecorder()
		r, err := readRequest(w, httptest.NewRequest(http.MethodPost, "/v1/responses", strings.NewReader(strings.ReplaceAll(c.request, "PHOTO", photo))))
		if err != nil {
			t.Fatal(err)
		}
		x := exchange{request: r, call: &call.Call{}}
		x.respond(w, &response{Response: &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(c.response))}})
		if got := x.call.Tokens; got.Input < c.input || got.Input > c.input+50 || got.Output != c.output || r.reservation().Input > 2*c.input+50 {
			t.Errorf("%s: charged %+v, reserved %+v", c.request, got, r.reservation())
		}
	}
}
