package engine

import (
	"bytes"
	"encoding/json"
	"path"
	"reflect"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

const (
	scrubStateName = "SCRUB"
	// maxSavedDamage keeps the file below the limit of readFile.
	maxSavedDamage = 4096
)

// scrubState lets a restarted store resume its scrub and keep reporting damage. It is
// only a hint: no stored block depends on it.
type scrubState struct {
	Segment uint64          `json:"segment"`
	Entry   uint32          `json:"entry"`
	Last    uint64          `json:"last"`
	Damaged []damagedRecord `json:"damaged,omitempty"`
}

// damagedRecord has a location, so that it does not match a block that was replaced.
type damagedRecord struct {
	Block  chunk.BlockID `json:"block"`
	File   uint32        `json:"file"`
	Sector uint32        `json:"sector"`
}

// SaveScrubState stores the position of the scrub and the blocks that are known to be
// damaged for the next Open. It writes nothing if they have not changed.
func (s *Store) SaveScrubState() error {
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	state := scrubState{s.cursor.seq, uint32(s.cursor.next), s.cursor.last, s.damagedRecords()}
	if reflect.DeepEqual(state, s.saved) {
		return nil
	}
	content, err := json.Marshal(state)
	if err == nil {
		err = replaceFile(s.cfg.FS, s.cfg.Dir, scrubStateName, content)
	}
	if err == nil {
		s.saved = state
	}
	return err
}

func (s *Store) damagedRecords() (records []damagedRecord) {
	s.mu.RLock()
	for id := range s.unreadable {
		if it, ok := s.index.Get(item{id: id}); ok && len(records) < maxSavedDamage {
			records = append(records, damagedRecord{id, it.at.seg, it.at.off})
		}
	}
	s.mu.RUnlock()
	slices.SortFunc(records, func(a, b damagedRecord) int { return bytes.Compare(a.Block[:], b.Block[:]) })
	return records
}

func (s *Store) loadScrubState() error {
	content, err := readFile(s.cfg.FS, path.Join(s.cfg.Dir, scrubStateName))
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(content, &s.saved)
	}
	if err != nil {
		return err
	}
	s.cursor = scrubCursor{s.saved.Segment, int(s.saved.Entry), min(s.saved.Last, s.newestSealed())}
	for _, r := range s.saved.Damaged {
		s.markUnreadable(item{id: r.Block, at: location{r.File, r.Sector}})
	}
	return nil
}
