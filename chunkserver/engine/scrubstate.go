package engine

import (
	"encoding/json"
	"path"
	"reflect"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

const scrubStateName = "SCRUB"

// scrubState lets a restarted store resume its scrub. It is only a hint: no stored block depends on it.
type scrubState struct {
	Segment uint64          `json:"segment"`
	Entry   uint32          `json:"entry"`
	Last    uint64          `json:"last"`
	Damaged []damagedRecord `json:"damaged,omitempty"` // from versions without a damage list
}

// damagedRecord has a location, so that it does not match a block that was replaced.
type damagedRecord struct {
	Block  chunk.BlockID `json:"block"`
	File   uint32        `json:"file"`
	Sector uint32        `json:"sector"`
}

// SaveScrubState stores the position of the scrub for the next Open, and drops repaired
// blocks from the damage list. It writes nothing if neither has changed.
func (s *Store) SaveScrubState() error {
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	state := scrubState{s.cursor.seq, uint32(s.cursor.next), s.cursor.last, nil}
	if err := s.saveDamage(); err != nil {
		return err
	}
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
