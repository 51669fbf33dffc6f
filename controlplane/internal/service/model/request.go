package model

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"mime"
	"mime/multipart"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/requestbody"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
)

const (
	maxRequest = 32 << 20
	// defaultOutput is reserved for a request that does not limit its output.
	defaultOutput = 4096
	// backgroundOutput replaces it for a background response, which is meant for long work.
	backgroundOutput = 32768
	// mediaTokens is the estimate for an image, recording or document, whatever its size.
	mediaTokens = 1600
	maxCount    = 1 << 30 // keeps sums of untrusted numbers from overflowing
)

// operation is a request's path, split into an optional API version and the rest.
type operation struct{ version, path string }

var (
	pathForm = regexp.MustCompile(`^(?:/(?:openai|compatibility))?(?:/(v\d+(?:beta|alpha)?\d*))?(?:/openai|/publishers/google)?((?:/[\w-][\w.:@-]*)*)/?$`)
	// inferencePaths leave out what manages the provider account, such as files and
	// fine-tuning, and batches, whose tokens cannot be counted.
	inferencePaths = regexp.MustCompile(`^((chat/|fim/)?completions|responses(/compact)?|messages|embeddings|embed|rerank|classify|chat|generate|moderations|ocr|` +
		`images/(generations|edits|variations)|audio/(speech|transcriptions|translations)|` +
		`models/[^:]+:(generateContent|streamGenerateContent|embedContent|batchEmbedContents))$`)
	freePaths = regexp.MustCompile(`^(messages/count_tokens|responses/input_tokens|(de)?tokenize|models/[^:]+:countTokens)$`)
)

func parseOperation(path string) (operation, error) {
	m := pathForm.FindStringSubmatch(path)
	if m == nil {
		return operation{}, errs.Invalidf("%.100q is not a provider path such as /v1/chat/completions", path)
	}
	return operation{version: m[1], path: cmp.Or(strings.TrimPrefix(m[2], "/"), chatCompletions)}, nil
}

// request is a client's request, held in memory so that a fallback can repeat it.
type request struct {
	*http.Request
	op       operation
	body     []byte
	fields   map[string]json.RawMessage // if the body is JSON
	boundary string                     // if it is a multipart form
}

func (r *request) inference() bool {
	return r.Method == http.MethodPost && inferencePaths.MatchString(r.op.path)
}

// free reports whether the operation uses no tokens.
func (r *request) free() bool {
	return r.Method == http.MethodGet && r.op.path == "models" || r.Method == http.MethodPost && freePaths.MatchString(r.op.path)
}

func readRequest(w http.ResponseWriter, in *http.Request) (r *request, err error) {
	r = &request{Request: in}
	if r.op, err = parseOperation(in.URL.Path); err != nil {
		return nil, err
	}
	if in.ContentLength <= maxRequest {
		r.body, err = requestbody.Read(w, in, http.MaxBytesReader(w, in.Body, maxRequest))
	}
	if _, large := errors.AsType[*http.MaxBytesError](err); large || in.ContentLength > maxRequest {
		return nil, &call.Refusal{
			Status: http.StatusRequestEntityTooLarge, Code: "REQUEST_ENTITY_TOO_LARGE",
			Message: "the request body exceeds 32 MiB", Action: "send less",
		}
	} else if errors.Is(err, requestbody.ErrNoMemory) {
		return nil, errs.E("", errs.Busy, "", err) // status 429, which clients repeat
	} else if err != nil {
		return nil, errs.Invalidf("the request body is incomplete")
	}
	// curl labels JSON as a form, so only multipart is taken at its word.
	if kind, params, _ := mime.ParseMediaType(in.Header.Get("Content-Type")); kind == "multipart/form-data" && params["boundary"] != "" {
		r.boundary = params["boundary"]
		return r, nil
	}
	if json.Unmarshal(bytes.TrimPrefix(r.body, []byte("\ufeff")), &r.fields) != nil || r.fields == nil {
		r.fields = nil
		if r.inference() {
			return nil, errs.Invalidf("the request body must be a JSON object")
		}
	}
	// The platform's documentation sends {"inputs": "text"} to any model.
	if prompt := r.fields["inputs"]; r.op.path == chatCompletions && bytes.HasPrefix(prompt, []byte(`"`)) && r.fields["messages"] == nil {
		r.fields["messages"] = slices.Concat([]byte(`[{"role":"user","content":`), prompt, []byte(`}]`))
		delete(r.fields, "inputs")
	}
	return r, nil
}

// number returns 0 for anything but a positive number.
func number(text json.RawMessage) int64 {
	var n float64
	if json.Unmarshal(text, &n) != nil {
		return 0
	}
	return count(n)
}

func count(n float64) int64 { return int64(min(max(n, 0), maxCount)) }

// reservation is a generous estimate of the tokens that the request can use.
func (r *request) reservation() call.Tokens {
	var gemini struct{ MaxOutputTokens json.RawMessage }
	_ = json.Unmarshal(r.fields["generationConfig"], &gemini) // usually absent
	limit := max(number(r.fields["max_tokens"]), number(r.fields["max_completion_tokens"]),
		number(r.fields["max_output_tokens"]), number(gemini.MaxOutputTokens))
	if r.background() {
		limit = cmp.Or(limit, backgroundOutput)
	}
	t := call.Tokens{Input: r.textSize()/3 + 1, Output: min(cmp.Or(limit, defaultOutput)*max(number(r.fields["n"]), 1), maxCount)}
	if strings.Contains(strings.ToLower(r.op.path), "embed") {
		t.Output = 0
	}
	return t
}

// background reports whether the provider goes on generating after the request has ended.
func (r *request) background() bool {
	return r.op.path == "responses" && string(r.fields["background"]) == "true"
}

// otherAdvisor returns a model other than model that Anthropic's advisor tool would consult, or "".
func (r *request) otherAdvisor(model string) string {
	var tools []struct{ Type, Model string }
	_ = json.Unmarshal(r.fields["tools"], &tools) // the provider checks their form
	for _, tool := range tools {
		if strings.HasPrefix(tool.Type, "advisor") && tool.Model != "" && tool.Model != model {
			return tool.Model
		}
	}
	return ""
}

// textSize is the size of the request as text. The size of a file says little about its
// tokens, so uploads are left out and a base64 string counts as at most mediaTokens.
func (r *request) textSize() int64 {
	if r.boundary != "" {
		return 0
	}
	size := len(r.body)
	var key, colon []byte // the two parts before this one
	for part := range bytes.SplitSeq(r.body, []byte(`"`)) {
		if excess := len(part) - mediaTokens*bytesPerToken; excess > 0 && !slices.Contains(textFields, string(key)) && isBase64(part) {
			size -= excess
		}
		key, colon = colon, part
	}
	return int64(size)
}

// textFields are read as text even if they hold base64.
var textFields = []string{"content", "text", "input", "inputs", "prompt", "system", "instructions", "output"}

var dataURL = lazyregexp.New(`^data:[^,]{0,200};base64,`)

// isBase64 takes the text between two quotes in JSON. Some encoders escape / and +. A
// backslash at the end means that the quotes are inside a longer string.
func isBase64(text []byte) bool {
	const alphabet = `ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/-_=\`
	text = text[len(dataURL().Find(text)):]
	return len(bytes.TrimLeft(text, alphabet)) == 0 && !bytes.HasSuffix(text, []byte(`\`))
}

// encode returns the body for one upstream, naming its model whatever the client
// named. addedUsage means that the client did not ask for the usage that will come.
func (r *request) encode(u upstream) (body []byte, addedUsage bool, err error) {
	switch {
	case !r.inference() && !r.free(), r.fields == nil && r.boundary == "":
		return r.body, false, nil
	case r.boundary != "":
		body, err = r.encodeForm(u.model)
		return body, false, err
	}
	fields := maps.Clone(r.fields)
	maps.DeleteFunc(fields, func(key string, _ json.RawMessage) bool { return strings.EqualFold(key, "model") })
	if !strings.Contains(r.op.path, ":") { // otherwise it is in the path
		fields["model"] = quote(u.model)
	}
	if string(fields["stream"]) == "true" && strings.HasSuffix(r.op.path, "completions") && u.wantsUsageOption() {
		var options map[string]json.RawMessage
		if json.Unmarshal(fields["stream_options"], &options) != nil || options == nil {
			options = map[string]json.RawMessage{}
		}
		addedUsage, options["include_usage"] = string(options["include_usage"]) != "true", []byte("true")
		fields["stream_options"] = encodeObject(options)
	}
	return encodeObject(fields), addedUsage, nil
}

func quote(s string) []byte {
	text, _ := json.Marshal(s) // strings always encode
	return text
}

// encodeObject copies the values, which json.Marshal would parse again.
func encodeObject(fields map[string]json.RawMessage) []byte {
	out := []byte{'{'}
	for i, key := range slices.Sorted(maps.Keys(fields)) {
		if i > 0 {
			out = append(out, ',')
		}
		out = append(append(append(out, quote(key)...), ':'), fields[key]...)
	}
	return append(out, '}')
}

func (r *request) encodeForm(model string) ([]byte, error) {
	var out bytes.Buffer
	in, form := multipart.NewReader(bytes.NewReader(r.body), r.boundary), multipart.NewWriter(&out)
	err := errors.Join(form.SetBoundary(r.boundary), form.WriteField("model", model))
	for err == nil {
		var part *multipart.Part
		if part, err = in.NextRawPart(); err == nil && !strings.EqualFold(part.FormName(), "model") {
			to, _ := form.CreatePart(part.Header) // a buffer does not fail
			_, err = io.Copy(to, part)
		}
	}
	if err != io.EOF || form.Close() != nil {
		return nil, errs.Invalidf("the request body is not a valid multipart form")
	}
	return out.Bytes(), nil
}
