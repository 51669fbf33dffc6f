package drive

import (
	"context"
	"slices"
	"strings"
	"sync"

	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// Limits of the lines in one diff, so that a browser can show them on one page. The file that exceeds a limit is the last.
const (
	maxFilesWithLines = 300
	maxLines          = 20_000
	maxLineBytes      = 1 << 20
)

// addLines gives the first changes in the sources their lines. out has an entry for each of the changes.
// A file that cannot be read gets none, and GET /patch tells why.
func addLines(ctx context.Context, d drivediff.Diff, changes []meta.PathChange, out []DriveChange) {
	var sources []int
	for i, c := range changes {
		if c.Folded == 0 && !c.Ignored && len(sources) < maxFilesWithLines {
			sources = append(sources, i)
		}
	}
	lines, size := 0, 0
	for batch := range slices.Chunk(sources, patchReaders) {
		patches := make([]*FilePatch, len(batch))
		var readers sync.WaitGroup
		for j, i := range batch {
			readers.Go(func() { patches[j] = linesOf(ctx, d, changes[i]) })
		}
		readers.Wait()
		for j, p := range patches {
			if p == nil {
				continue
			}
			out[batch[j]].Lines = p
			if lines, size = lines+strings.Count(p.Patch, "\n"), size+len(p.Patch); lines > maxLines || size > maxLineBytes {
				return
			}
		}
	}
}

func linesOf(ctx context.Context, d drivediff.Diff, c meta.PathChange) *FilePatch {
	if c.Old.Mode != 0 && c.New.Mode != 0 && !c.Written {
		return new(FilePatch)
	}
	patch, omitted, err := d.Hunks(ctx, c)
	if err != nil {
		return nil
	}
	return &FilePatch{Patch: patch, Omitted: omitted}
}
