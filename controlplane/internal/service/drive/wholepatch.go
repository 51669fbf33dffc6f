package drive

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/gitpatch"
	"agentdrive/metaserver/meta"
)

// A whole patch is built in memory, so that a failure gives an error instead of a patch that lacks its end.
const (
	maxPatch        = 64 << 20
	maxPatchChanges = 100_000
	patchReaders    = 8
)

var errLargePatch = &api.Problem{
	Status:  http.StatusRequestEntityTooLarge,
	Message: "the patch has more than 64 MiB or 100,000 changes; narrow it with gitignore=true, exclude or path",
}

func (s *Service) wholePatch(ctx context.Context, req *api.Request) (any, error) {
	d, err := s.openFiltered(ctx, req)
	if err != nil {
		return nil, err
	}
	var changes []meta.PathChange // all pages come first, because a cursor lasts only a minute
	for c, err := range d.Changes(ctx) {
		if err != nil {
			return nil, err
		} else if len(changes) == maxPatchChanges {
			return nil, errLargePatch
		} else if !movedOut(d, c) {
			changes = append(changes, c)
		}
	}
	programs, err := s.gitPrograms(ctx, req, d, changes)
	if err != nil {
		return nil, err
	}
	var patch strings.Builder
	if len(programs) > 0 { // git apply skips the text before the first file
		fmt.Fprintf(&patch, "# warning: %s\n", drivediff.WarnOfGitPrograms(programs))
	}
	for batch := range slices.Chunk(changes, patchReaders) {
		text, err := formatPatches(ctx, d, batch)
		if err != nil {
			return nil, err
		} else if patch.Len()+len(text) > maxPatch {
			return nil, errLargePatch
		}
		patch.WriteString(text)
	}
	return api.Text(patch.String()), nil
}

// formatPatches reads the changed files concurrently.
func formatPatches(ctx context.Context, d drivediff.Diff, changes []meta.PathChange) (string, error) {
	patches := make([]string, len(changes))
	var readers errgroup.Group
	for i, c := range changes {
		readers.Go(func() (err error) {
			patches[i], err = gitpatch.Format(c, func(old bool) ([]byte, error) { return d.Read(ctx, c, old) })
			if errs.Is(err, errs.NotExist) {
				return errs.E("", errs.Again, fmt.Sprintf("%.300q was removed during the request", c.Path), nil).WithHint("repeat it, or compare a snapshot")
			}
			return err
		})
	}
	err := readers.Wait()
	return strings.Join(patches, ""), err
}
