package sim

import (
	"slices"

	client_core "agentdrive/fuseclient/core"
)

type fileContents map[client_core.FileKey][]byte

// sharedFiles is the client_core.SharedFiles of a host that has all mounts, and no block in memory.
type sharedFiles struct {
	content fileContents // look-up only
	hits    *int
}

func (s sharedFiles) Put(key client_core.FileKey, pieces []client_core.Piece) {
	var data []byte
	for _, p := range pieces {
		if p.Data == nil {
			return
		}
		data = append(data, p.Data...)
	}
	s.content[key] = data
}

func (s sharedFiles) Get(key client_core.FileKey, lo, hi uint64) ([]client_core.Piece, bool) {
	data, ok := s.content[key]
	if !ok || lo == hi {
		return nil, ok
	}
	*s.hits++
	return []client_core.Piece{{Len: uint32(hi - lo), Data: slices.Clone(data[lo:hi])}}, true
}

// joinHost makes the mount share files with the others, and give its caches back a few times.
func (c *client) joinHost(cfg *client_core.Config) {
	if c.w.sharedFiles == nil {
		c.w.sharedFiles = fileContents{}
	}
	cfg.SharedFiles = sharedFiles{c.w.sharedFiles, &c.w.oracle.stats.sharedHits}
	for range 3 {
		c.later(span(c.rng, 0, 3000*ms), func() { c.post(client_core.DropCaches{}) })
	}
}
