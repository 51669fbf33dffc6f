package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
)

// surveyBytes ends a call, so that a slow disk answers in time.
const surveyBytes = 16 << 20

// survey collects the digests of one session's copies.
type survey struct {
	worker *maintenance.Worker
	owner  chunk.Owner
	key    chunk.DigestKey
	wanted map[chunk.ServerID]map[chunk.BlockID]uint32 // lengths

	mu     sync.Mutex // guards the fields below during ask
	found  map[meta.BlockCopy]chunk.Digest
	failed map[chunk.ServerID]error
}

func newSurvey(w *maintenance.Worker, owner chunk.Owner) *survey {
	return &survey{
		worker: w, owner: owner, key: owner.DigestKey(w.Key), wanted: map[chunk.ServerID]map[chunk.BlockID]uint32{},
		found: map[meta.BlockCopy]chunk.Digest{}, failed: map[chunk.ServerID]error{},
	}
}

// add notes copies for the next ask. A removed server has none.
func (s *survey) add(id chunk.BlockID, length uint32, servers ...chunk.ServerID) {
	for _, server := range servers {
		if s.worker.Map.StateOf(meta.ChunkRef(server)) == meta.ServerRemoved {
			continue
		}
		if s.wanted[server] == nil {
			s.wanted[server] = map[chunk.BlockID]uint32{}
		}
		s.wanted[server][id] = length
	}
}

// ask asks all servers at once. Each has patience for each call.
func (s *survey) ask(ctx context.Context, patience time.Duration) {
	var wg sync.WaitGroup
	for server, blocks := range s.wanted {
		wg.Go(func() {
			var ids []chunk.BlockID
			var err error
			size, left := 0, len(blocks)
			for id, length := range blocks {
				ids, size, left = append(ids, id), size+int(length), left-1
				if left > 0 && size < surveyBytes && len(ids) < chunk.MaxPerCall {
					continue
				}
				if err = s.call(ctx, patience, server, ids); err != nil {
					break
				}
				ids, size = nil, 0
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.failed[server] = err
		})
	}
	wg.Wait()
	clear(s.wanted)
}

func (s *survey) call(ctx context.Context, patience time.Duration, server chunk.ServerID, ids []chunk.BlockID) error {
	client, err := s.worker.Chunks.Client(server)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	digests, err := client.Digests(ctx, s.worker.Grant(chunk.RightRead), s.key, ids)
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, d := range digests {
		s.found[meta.BlockCopy{ID: ids[i], Server: server}] = d
	}
	return err
}

// has reports whether a copy was found, and is the session's.
func (s *survey) has(x meta.BlockCopy, length uint32) bool {
	found := s.found[x].Info
	found.Owner.Group = s.owner.Group // it may have been stored before the drive moved
	return found == chunk.Info{ID: x.ID, Owner: s.owner, Len: length}
}

// holders returns the listed servers on which a block was found.
func (s *survey) holders(b *meta.NewBlock) []chunk.ServerID {
	return slices.DeleteFunc(slices.Concat(b.Acked, b.Missing), func(server chunk.ServerID) bool {
		return !s.has(meta.BlockCopy{ID: b.ID, Server: server}, b.Len)
	})
}

// confirm makes a block list the copies that were found as acknowledged, and the others as missing.
func (s *survey) confirm(b *meta.NewBlock) error {
	holders, listed := s.holders(b), slices.Concat(b.Acked, b.Missing)
	if len(holders) == 0 {
		for _, server := range listed {
			if err := s.failed[server]; err != nil {
				return errs.E(opCheckBlocks, errs.Unavailable, fmt.Sprintf("chunk server %d cannot confirm block %s", server, b.ID), err)
			}
		}
		return errs.E(opCheckBlocks, errs.Invalid, fmt.Sprintf("no chunk server has block %s of this session with %d bytes", b.ID, b.Len), nil).
			WithHint("unless the client was modified, the block was lost with a disk: see `agentdrive status`")
	}
	first := s.found[meta.BlockCopy{ID: b.ID, Server: holders[0]}]
	for _, server := range listed {
		if d := s.found[meta.BlockCopy{ID: b.ID, Server: server}]; d != (chunk.Digest{}) && d.Sum != first.Sum {
			return errs.E(opCheckBlocks, errs.Invalid, fmt.Sprintf("the copies of block %s on chunk servers %d and %d differ", b.ID, holders[0], server), nil)
		}
	}
	b.Acked = holders
	b.Missing = slices.DeleteFunc(listed, func(server chunk.ServerID) bool { return slices.Contains(holders, server) })
	return nil
}
