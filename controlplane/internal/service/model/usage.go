package model

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"regexp"

	"agentdrive/controlplane/internal/call"
)

const bytesPerToken = 4 // for estimates

// usage has the fields of all providers. Cohere sends fractional numbers.
type usage struct {
	// OpenAI's chat completions and embeddings.
	Prompt     float64 `json:"prompt_tokens"`
	Completion float64 `json:"completion_tokens"`
	Total      float64 `json:"total_tokens"`
	// OpenAI's responses, Anthropic and Cohere. Anthropic's input excludes its cache.
	Input      float64 `json:"input_tokens"`
	Output     float64 `json:"output_tokens"`
	CacheWrite float64 `json:"cache_creation_input_tokens"`
	CacheRead  float64 `json:"cache_read_input_tokens"`
	// Anthropic lists every step here. The counts above leave out compaction and advisors.
	Iterations []usage `json:"iterations"`
	// Gemini.
	PromptCount    float64 `json:"promptTokenCount"`
	CandidateCount float64 `json:"candidatesTokenCount"`
	TotalCount     float64 `json:"totalTokenCount"`
	// Cohere.
	Billed *usage `json:"billed_units"`
	Tokens *usage `json:"tokens"`
}

func (u *usage) tokens() call.Tokens {
	switch {
	case u == nil:
		return call.Tokens{}
	case u.Billed != nil || u.Tokens != nil:
		return cmp.Or(u.Billed.tokens(), u.Tokens.tokens())
	}
	input := count(max(u.Prompt, u.PromptCount, u.Input+u.CacheWrite+u.CacheRead))
	output := count(max(u.Completion, u.CandidateCount, u.Output))
	total := count(max(u.Total, u.TotalCount))
	if input+output == 0 { // rerankers report only a total
		input = total
	}
	var steps call.Tokens
	for _, step := range u.Iterations {
		steps = steps.Plus(step.tokens())
	}
	input, output = max(input, steps.Input), max(output, steps.Output)
	// xAI and Gemini count reasoning only in the total.
	return call.Tokens{Input: input, Output: max(output, total-input)}
}

// report is a response or an event of a stream. Only these places count: a tool
// call may contain anything.
type report struct {
	Usage, UsageMetadata, Meta *usage
	Message, Response, Delta   struct{ Usage, Meta *usage }
	Groq                       struct{ Usage *usage } `json:"x_groq"`
	Choices                    []struct{}
}

// meter counts the tokens of one response.
type meter struct {
	reported call.Tokens
	text     int64 // estimated output since the last report
}

// add reports whether r has nothing but usage. Counts in a stream are cumulative.
func (m *meter) add(r report) (onlyUsage bool) {
	for _, u := range []*usage{r.Usage, r.UsageMetadata, r.Meta, r.Message.Usage, r.Response.Usage, r.Response.Meta, r.Delta.Usage, r.Groq.Usage} {
		t := u.tokens()
		if t.Output > m.reported.Output {
			m.text = 0
		}
		m.reported = call.Tokens{Input: max(m.reported.Input, t.Input), Output: max(m.reported.Output, t.Output)}
	}
	return r.Usage != nil && r.Choices != nil && len(r.Choices) == 0
}

var generatedText = regexp.MustCompile(`"(?:content|text|delta|arguments|partial_json|thinking|reasoning|reasoning_content)": ?"((?:[^"\\]|\\.)+)"`)

func (m *meter) estimate(data []byte) {
	for _, at := range generatedText.FindAllSubmatchIndex(data, -1) {
		m.text += int64(at[3]-at[2]+bytesPerToken-1) / bytesPerToken
	}
}

// usable accepts a field whose type differs between providers.
func usable(err error) bool {
	_, mismatch := errors.AsType[*json.UnmarshalTypeError](err)
	return err == nil || mismatch
}

// event reads the data of a server-sent event.
func (m *meter) event(data []byte) (onlyUsage bool) {
	m.estimate(data)
	var r report
	return usable(json.Unmarshal(data, &r)) && m.add(r)
}

// document reads an object, a sequence of objects or an array of them, which may be cut off.
func (m *meter) document(data []byte) {
	values := json.NewDecoder(bytes.NewReader(data))
	if bytes.HasPrefix(bytes.TrimSpace(data), []byte("[")) {
		_, _ = values.Token() // the bracket
	}
	var err error
	for usable(err) && values.More() {
		var r report
		err = values.Decode(&r)
		m.add(r)
	}
	if m.reported.Output == 0 || !usable(err) {
		m.estimate(data)
		m.text = max(m.text-m.reported.Output, 0)
	}
}

// total estimates what the provider did not report. Otherwise a client could avoid
// its limit by hanging up before the last event.
func (m *meter) total(requestBytes int64, complete bool) (t call.Tokens, estimated bool) {
	if complete && m.reported != (call.Tokens{}) || m.reported.Output > 0 && m.text == 0 {
		return m.reported, false
	}
	return call.Tokens{Input: cmp.Or(m.reported.Input, requestBytes/bytesPerToken), Output: m.reported.Output + m.text}, true
}
