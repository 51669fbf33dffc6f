package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/tree"
)

// index has the size of the object for each block of a backup. An encrypted backup stores
// it, so that it can be checked and pruned without its key.
type index map[chunk.BlockID]uint32

const (
	idSize         = len(chunk.BlockID{})
	indexEntrySize = idSize + 4
)

func indexName(id string) string { return backupDir(id) + "/index" }

func appendIndexEntry(entries []byte, id chunk.BlockID, size int64) []byte {
	return binary.BigEndian.AppendUint32(append(entries, id[:]...), uint32(size))
}

func (r *Repository) putIndex(ctx context.Context, m *Manifest, entries []byte) (objectInfo, error) {
	m.Index = fmt.Sprintf("%x", sha256.Sum256(entries))
	return r.store.put(ctx, indexName(m.ID), bytes.NewReader(entries), int64(len(entries)))
}

func (r *Repository) readIndex(ctx context.Context, m *Manifest) (index, error) {
	if !m.Encrypted() {
		return r.indexFromMetadata(ctx, m)
	}
	var entries bytes.Buffer
	if err := r.copyChecked(ctx, indexName(m.ID), m.Index, &entries); err != nil {
		return nil, err
	}
	if entries.Len()%indexEntrySize != 0 {
		return nil, damaged(indexName(m.ID), "is not an index")
	}
	blocks := make(index, entries.Len()/indexEntrySize)
	for entry := range slices.Chunk(entries.Bytes(), indexEntrySize) {
		blocks[chunk.BlockID(entry)] = binary.BigEndian.Uint32(entry[idSize:])
	}
	return blocks, nil
}

func (r *Repository) indexFromMetadata(ctx context.Context, m *Manifest) (index, error) {
	files, err := snapshot.NewFiles()
	if err != nil {
		return nil, err
	}
	defer files.Close()
	blocks := index{}
	err = r.fetchMetadata(ctx, codec{}, m, files)
	for group := 1; group < len(m.Metadata) && err == nil; group++ {
		err = files.View(ctx, uint32(group), func(v kv.View) error {
			return tree.ScanBlocks(v, chunk.BlockID{}, func(id chunk.BlockID, rec tree.BlockRec) bool {
				if rec.State == tree.BlockLive && !m.leavesInBucket(&rec) {
					blocks[id] = rec.Len + sealSize
				}
				return true
			})
		})
	}
	return blocks, err
}

// latestIndex returns the newest readable index for the cluster and key of m, or nil.
func (r *Repository) latestIndex(ctx context.Context, earlier []Entry, m *Manifest) (index, error) {
	for _, e := range slices.Backward(earlier) {
		if e.Manifest != nil && e.Manifest.KeyID == m.KeyID && e.Manifest.Cluster == m.Cluster {
			if blocks, err := r.readIndex(ctx, e.Manifest); !unreadable(err) {
				return blocks, err
			}
		}
	}
	return nil, nil
}
