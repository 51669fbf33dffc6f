package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/tree"
)

// Verify reads a whole backup and checks every checksum. Its error has a line for
// each block that is damaged, missing or archived.
func (r *Repository) Verify(ctx context.Context, m *Manifest) error {
	files, err := snapshot.NewFiles()
	if err != nil {
		return err
	}
	defer files.Close()
	if err := r.fetchMetadata(ctx, m, files); err != nil {
		return err
	}
	var mu sync.Mutex
	var problems []string
	check := func(ctx context.Context, id chunk.BlockID, _ tree.BlockRec) error {
		_, err := r.getSealed(ctx, blockName(id))
		if !unreadable(err) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		problems = append(problems, err.Error())
		return nil
	}
	var total Manifest
	for group := 1; group < len(m.Metadata) && err == nil; group++ {
		err = files.View(ctx, uint32(group), func(v kv.View) error { return r.eachLiveBlock(ctx, v, &total, check) })
	}
	if len(problems) == 0 {
		return err
	}
	slices.Sort(problems)
	text := fmt.Sprintf("%d of %d blocks cannot be restored:\n  %s", len(problems), total.Blocks, strings.Join(problems, "\n  "))
	if err != nil {
		text += "\nthe check did not finish"
	}
	return errs.E("", errs.Corrupt, text, err).WithHint("`agentdrive backup --verify` replaces those that the cluster still has")
}

// unreadable reports whether err is about one object, rather than the way to it.
func unreadable(err error) bool { return errs.Is(err, errs.Corrupt) || errors.Is(err, errArchived) }
