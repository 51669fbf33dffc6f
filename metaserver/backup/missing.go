package backup

import (
	"context"
	"maps"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/internal/usage"
)

// missingBlocks collects the blocks of one group that have no intact copy. A backup, its
// check and its restore all do without those that no file can read, such as the ones that a fork
// has replaced. Safe for concurrent use.
type missingBlocks struct {
	mu  sync.Mutex // leaf
	why map[chunk.BlockID]error
}

func (m *missingBlocks) add(id chunk.BlockID, why error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.why == nil {
		m.why = map[chunk.BlockID]error{}
	}
	m.why[id] = why
}

// take empties the collection. It returns the blocks that a file needs, and the number of the others.
func (m *missingBlocks) take(v kv.View) (needed map[chunk.BlockID]error, unneeded uint64, err error) {
	m.mu.Lock()
	needed, m.why = m.why, nil
	m.mu.Unlock()
	ids := map[chunk.BlockID]bool{}
	for id := range needed {
		ids[id] = true
	}
	unreadable, err := usage.Unreadable(v, ids)
	if err != nil {
		return nil, 0, err
	}
	for id := range unreadable {
		delete(needed, id)
	}
	return needed, uint64(len(unreadable)), nil
}

// check is take, and fails for one of the needed blocks.
func (m *missingBlocks) check(v kv.View) (unneeded uint64, err error) {
	needed, unneeded, err := m.take(v)
	for _, why := range needed {
		return 0, why
	}
	return unneeded, err
}

// checkLeftOut fails unless no file of an unencrypted backup has any of the blocks. An
// encrypted one has an index, which does not list the blocks that were left out.
func (r *Repository) checkLeftOut(ctx context.Context, m *Manifest, blocks map[chunk.BlockID]error) error {
	files, err := snapshot.NewFiles()
	if err != nil {
		return err
	}
	defer files.Close()
	err = r.fetchMetadata(ctx, codec{}, m, files)
	for group := 1; group < len(m.Metadata) && err == nil; group++ {
		err = files.View(ctx, uint32(group), func(v kv.View) error {
			_, err := (&missingBlocks{why: maps.Clone(blocks)}).check(v)
			return err
		})
	}
	return err
}
