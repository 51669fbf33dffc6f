package engine

import (
	"fmt"
	"path"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// A crash leaves no way to tell a torn last batch from an acknowledged one that was damaged since.
// Other blocks are known to the metadata, and repaired. The end of a write log is not, so its store
// remembers the ids that it has cut, and never claims that they did not exist.
const (
	tornName = "TORN"
	maxTorn  = 1 << 14 // the newest ids are kept
)

func (s *Store) loadTorn() error {
	content, err := readFile(s.cfg.FS, path.Join(s.cfg.Dir, tornName))
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	s.torn = tombstoneIDs(content)
	return err
}

// rememberTorn precedes cutting the records.
func (s *Store) rememberTorn(ids []chunk.BlockID) error {
	if len(ids) == 0 || !s.cfg.shortLived {
		return nil
	}
	s.torn = append(s.torn, ids...)
	s.torn = s.torn[max(0, len(s.torn)-maxTorn):]
	return replaceFile(s.cfg.FS, s.cfg.Dir, tornName, tombstoneData(s.torn))
}

// confirmAbsent returns errs.Corrupt if the store may have acknowledged a block that it lacks.
func (s *Store) confirmAbsent(id chunk.BlockID) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.lost > 0 || slices.Contains(s.torn, id) {
		return errs.E("chunk.get", errs.Corrupt, fmt.Sprintf("block %s may have been in a torn or damaged record of %s", id, s.cfg.Dir), nil)
	}
	return nil
}
