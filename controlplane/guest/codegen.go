package guest

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"agentdrive/controlplane/guest/internal/codemodel"
	"agentdrive/controlplane/guest/search"
	"agentdrive/internal/errs"
)

const (
	maxRankedBytes    = 8 << 20 // of all candidates
	maxRankedFile     = 256 << 10
	defaultThreshold  = 0.5
	defaultTokenLimit = 30_000
	bytesPerToken     = 4
)

func modelProvider() (*codemodel.Provider, error) {
	p, err := codemodel.FromEnvironment()
	if err != nil {
		return nil, &failure{status: http.StatusServiceUnavailable, err: err}
	}
	return p, nil
}

type appliedEdit struct {
	Success         bool   `json:"success"`
	Message         string `json:"message"`
	Path            string `json:"path"`
	Provider        string `json:"provider"`
	OriginalContent string `json:"originalContent"`
	UpdatedContent  string `json:"updatedContent"`
}

// applyEdit has a model merge an edit into a file, which need not exist.
func (h *Handler) applyEdit(ctx context.Context, path, model, instruction, edit string) (out appliedEdit, err error) {
	if edit == "" {
		return out, errs.E("codegen", errs.Invalid, "codeEdit is required", nil)
	}
	provider, err := modelProvider()
	if err != nil {
		return out, err
	}
	original, err := readText(path, maxToolFile)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return out, err
	}
	return h.runEdit(ctx, provider, model, pastEdit{path, instruction, edit, original, original})
}

// runEdit writes the model's result if the file still has the content e.current.
func (h *Handler) runEdit(ctx context.Context, provider *codemodel.Provider, model string, e pastEdit) (out appliedEdit, err error) {
	h.edits.remember(e)
	updated, err := provider.Apply(ctx, model, e.instruction, e.original, e.edit)
	if err != nil {
		return out, err
	}
	if now, _ := readText(e.path, maxToolFile); now != e.current {
		return out, errs.E("codegen", errs.Busy, e.path+" was changed by something else; send the edit again", nil)
	}
	if err := h.writeFile(e.path, strings.NewReader(updated), 0); err != nil {
		return out, err
	}
	e.current = updated
	h.edits.remember(e)
	return appliedEdit{true, "Code edit applied", e.path, provider.Name, e.original, updated}, nil
}

type editRequest struct {
	CodeEdit string `json:"codeEdit"`
	Model    string `json:"model"`
}

func (h *Handler) fastApply(c *call) error {
	var req editRequest
	path, err := h.path(c)
	if err != nil {
		return err
	}
	if err := c.body(&req); err != nil {
		return err
	}
	out, err := h.applyEdit(c.r.Context(), path, req.Model, "", req.CodeEdit)
	if err != nil {
		return err
	}
	return c.reply(out)
}

type rankRequest struct {
	Path           string   `json:"path,omitempty" jsonschema:"Directory to search; the default is the working directory"`
	Query          string   `json:"query" jsonschema:"What to look for, in natural language"`
	ScoreThreshold *float64 `json:"scoreThreshold,omitempty" jsonschema:"Lowest score to return, from 0 to 1; the default is 0.5"`
	TokenLimit     int      `json:"tokenLimit,omitempty" jsonschema:"Approximate size of the result; the default is 30000"`
	FilePattern    string   `json:"filePattern,omitempty" jsonschema:"Regular expression that paths must match"`

	globs []string
}

type ranking struct {
	Success bool             `json:"success"`
	Message string           `json:"message"`
	Files   []codemodel.File `json:"files"`
}

// rank sends the text files below a directory to the model. Hidden files, which
// often hold secrets, stay in the sandbox.
func (h *Handler) rank(ctx context.Context, in rankRequest) (out ranking, err error) {
	pattern, err := regexp.Compile(in.FilePattern)
	if err != nil || in.Query == "" {
		return out, errs.E("codegen", errs.Invalid, "query is required, and filePattern must be a regular expression", err)
	}
	scope := search.Scope{Dir: h.local(in.Path), ExcludeDirs: search.DefaultExcludes, SkipHidden: true, Patterns: in.globs}
	provider, err := modelProvider()
	if err != nil {
		return out, err
	}
	if err := isDir(scope.Dir); err != nil {
		return out, err
	}
	if err := scope.Check(); err != nil {
		return out, err
	}
	files, size := []codemodel.File{}, 0
	err = scope.Walk(ctx, func(rel string, d fs.DirEntry) error {
		if !d.Type().IsRegular() || !scope.Wants(rel) || !pattern.MatchString(rel) {
			return nil
		}
		if text, err := readText(filepath.Join(scope.Dir, rel), maxRankedFile); err == nil && text != "" {
			files, size = append(files, codemodel.File{Path: filepath.Join(scope.Dir, rel), Content: text}), size+len(text)
		}
		if size > maxRankedBytes {
			return errs.E("codegen", errs.TooBig, scope.Dir+" has more than 8 MiB of text; name a subdirectory or a filePattern", nil)
		}
		return nil
	})
	tokens, threshold := cmp.Or(in.TokenLimit, defaultTokenLimit), *cmp.Or(in.ScoreThreshold, new(defaultThreshold))
	if err == nil && len(files) > 0 {
		err = provider.Rank(ctx, in.Query, files, tokens)
	}
	slices.SortStableFunc(files, func(a, b codemodel.File) int { return cmp.Compare(b.Score, a.Score) })
	for i, f := range files {
		if tokens -= len(f.Content) / bytesPerToken; f.Score < threshold || tokens < 0 && i > 0 {
			files = files[:i]
			break
		}
	}
	return ranking{true, fmt.Sprintf("Found %d relevant files", len(files)), files}, err
}

func (h *Handler) rerank(c *call) (err error) {
	q := query{c.r.URL.Query()}
	in := rankRequest{Query: q.Get("query"), FilePattern: q.Get("filePattern")}
	if text := q.Get("scoreThreshold"); text != "" {
		in.ScoreThreshold = new(float64)
		if *in.ScoreThreshold, err = strconv.ParseFloat(text, 64); err != nil {
			return errs.E("codegen", errs.Invalid, "scoreThreshold must be a number from 0 to 1", nil)
		}
	}
	in.Path, err = h.path(c)
	if err != nil {
		return err
	}
	if err := q.number("tokenLimit", 0, &in.TokenLimit); err != nil {
		return err
	}
	out, err := h.rank(c.r.Context(), in)
	if err != nil {
		return err
	}
	return c.reply(out)
}
