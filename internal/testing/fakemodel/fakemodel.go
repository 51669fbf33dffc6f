// Package fakemodel is a model provider for tests. It speaks OpenAI's chat
// completions and Anthropic's messages, and always says "Hello world".
package fakemodel

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
)

// Key is the API key that the provider accepts.
const Key = "sk-provider-secret"

// The usage of every response.
const (
	InputTokens  = 12
	OutputTokens = 8
)

// Provider is an http.Handler. Some model names misbehave: "status-N" fails with
// that status, "stall" never finishes its response, and "cut" breaks it off.
type Provider struct {
	Requests atomic.Int64 // that were answered with a model's output
	Header   atomic.Pointer[http.Header]
}

// ServeHTTP implements http.Handler.
func (p *Provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.Header.Store(&r.Header)
	var in struct {
		Model   string
		Stream  bool
		Options struct {
			Usage bool `json:"include_usage"`
		} `json:"stream_options"`
	}
	_ = json.NewDecoder(r.Body).Decode(&in) // a GET has no body
	anthropic := r.URL.Path == "/v1/messages"
	key := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	if anthropic && r.Header.Get("Anthropic-Version") != "" {
		key = r.Header.Get("X-Api-Key")
	}
	status, _ := strconv.Atoi(strings.TrimPrefix(in.Model, "status-"))
	if key != Key {
		status = http.StatusUnauthorized
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Set-Cookie", "account=1")
	switch {
	case status != 0:
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"type":"error","error":{"type":"api_error","message":"status %d for key %s"}}`, status, key)
		return
	case r.URL.Path == "/v1/models":
		fmt.Fprint(w, `{"data":[{"id":"small"},{"id":"large"}]}`)
		return
	case !anthropic && r.URL.Path != "/v1/chat/completions":
		http.NotFound(w, r)
		return
	case in.Model == "stall" && !in.Stream:
		<-r.Context().Done()
		return
	}
	p.Requests.Add(1)
	whole, events := openAI(in.Model, in.Options.Usage)
	if anthropic {
		whole, events = messages(in.Model)
	}
	if !in.Stream {
		fmt.Fprint(w, whole)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	for _, event := range events {
		fmt.Fprint(w, event, "\n\n")
		_ = http.NewResponseController(w).Flush()
		if first := strings.Contains(event, "Hello"); first && in.Model == "stall" {
			<-r.Context().Done()
			return
		} else if first && in.Model == "cut" {
			panic(http.ErrAbortHandler)
		}
	}
}

func openAI(model string, withUsage bool) (whole string, events []string) {
	usage := fmt.Sprintf(`"usage":{"prompt_tokens":%d,"completion_tokens":%d,"total_tokens":%d}`, InputTokens, OutputTokens, InputTokens+OutputTokens)
	chunk := func(rest string) string {
		return fmt.Sprintf(`data: {"id":"c1","object":"chat.completion.chunk","created":1,"model":%q,%s}`, model, rest)
	}
	events = []string{
		chunk(`"choices":[{"index":0,"delta":{"role":"assistant","content":"Hello"}}]`),
		chunk(`"choices":[{"index":0,"delta":{"content":" world"},"finish_reason":"stop"}]`),
	}
	if withUsage {
		events = append(events, chunk(`"choices":[],`+usage))
	}
	const choice = `{"index":0,"message":{"role":"assistant","content":"Hello world"},"finish_reason":"stop"}`
	return fmt.Sprintf(`{"id":"c1","object":"chat.completion","created":1,"model":%q,"choices":[%s],%s}`, model, choice, usage), append(events, "data: [DONE]")
}

func messages(model string) (whole string, events []string) {
	message := func(content string, output int) string {
		return fmt.Sprintf(`{"id":"m1","type":"message","role":"assistant","model":%q,"content":[%s],"usage":{"input_tokens":%d,"output_tokens":%d}}`,
			model, content, InputTokens, output)
	}
	for _, e := range [][2]string{
		{"message_start", `,"message":` + message("", 1)},
		{"content_block_start", `,"index":0,"content_block":{"type":"text","text":""}`},
		{"content_block_delta", `,"index":0,"delta":{"type":"text_delta","text":"Hello"}`},
		{"content_block_delta", `,"index":0,"delta":{"type":"text_delta","text":" world"}`},
		{"content_block_stop", `,"index":0`},
		{"message_delta", fmt.Sprintf(`,"delta":{"stop_reason":"end_turn"},"usage":{"output_tokens":%d}`, OutputTokens)},
		{"message_stop", ""},
	} {
		events = append(events, fmt.Sprintf("event: %s\ndata: {\"type\":%q%s}", e[0], e[0], e[1]))
	}
	return message(`{"type":"text","text":"Hello world"}`, OutputTokens), events
}
