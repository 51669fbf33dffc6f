package guest

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
)

const (
	maxParallelEdits = 50
	maxPastEditBytes = 16 << 20
)

// pastEdit is an edit that can be repeated while the file's content is current.
type pastEdit struct{ path, instruction, edit, original, current string }

// pastEdits holds the last edit of recently edited files.
type pastEdits struct {
	mu   sync.Mutex
	list []pastEdit // newest first
}

func (p *pastEdits) remember(e pastEdit) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.list = slices.Insert(slices.DeleteFunc(p.list, func(old pastEdit) bool { return old.path == e.path }), 0, e)
	size := 0
	p.list = slices.DeleteFunc(p.list, func(e pastEdit) bool {
		size += len(e.path) + len(e.instruction) + len(e.edit) + len(e.original) + len(e.current)
		return size > maxPastEditBytes
	})
}

func (p *pastEdits) find(path string) (pastEdit, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.IndexFunc(p.list, func(e pastEdit) bool { return e.path == path }); i >= 0 {
		return p.list[i], true
	}
	return pastEdit{}, false
}

type reapplyArgs struct {
	TargetFile string `json:"targetFile"`
}

func (h *Handler) reapplyEdit(ctx context.Context, in reapplyArgs) (done, error) {
	provider, err := modelProvider()
	if err != nil {
		return done{}, err
	}
	e, ok := h.edits.find(h.local(in.TargetFile))
	if !ok {
		return done{}, errs.E("codegen", errs.NotExist, in.TargetFile+" has no recent edit; use codegenEditFile", nil)
	}
	out, err := h.runEdit(ctx, provider, provider.StrongestModel(), e)
	return done{out.Message, out.Path}, err
}

type parallelArgs struct {
	Edits []editArgs `json:"edits" jsonschema:"At most one for each file"`
}

type parallelResult struct {
	Results []done `json:"results"`
}

// applyEdits attempts every edit. An error says which files were changed.
func (h *Handler) applyEdits(ctx context.Context, in parallelArgs) (parallelResult, error) {
	paths := map[string]bool{}
	for _, e := range in.Edits {
		paths[h.local(e.TargetFile)] = true
	}
	if len(paths) != len(in.Edits) || len(paths) == 0 || len(paths) > maxParallelEdits {
		return parallelResult{}, errs.E("codegen", errs.Invalid, fmt.Sprintf("edits must name 1 to %d different files", maxParallelEdits), nil)
	}
	results := make([]done, len(in.Edits))
	var work errgroup.Group
	work.SetLimit(8)
	for i, e := range in.Edits {
		work.Go(func() error {
			out, err := h.applyEdit(ctx, h.local(e.TargetFile), "", e.Instructions, e.CodeEdit)
			results[i] = (done{out.Message, out.Path})
			if err != nil {
				results[i] = done{err.Error(), h.local(e.TargetFile)}
			}
			return err
		})
	}
	if work.Wait() != nil {
		return parallelResult{}, fmt.Errorf("some edits failed: %v", results)
	}
	return parallelResult{results}, nil
}
