package engine

import (
	"encoding/binary"
	"errors"
	"math"
	"os"
	"path"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// The damage list has an entry for each record that failed to read: its block, segment and
// sector. One that is torn or outdated matches nothing in the index, so it needs no checksum.
const (
	damageListName = "DAMAGE"
	damageEntry    = len(chunk.BlockID{}) + 4 + 4
)

func appendDamage(list []byte, it item) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(append(list, it.id[:]...), it.at.seg), it.at.off)
}

// listDamage makes newly found damage durable. If that fails, saveDamage does it later.
func (s *Store) listDamage(it item) {
	s.damageMu.Lock()
	defer s.damageMu.Unlock()
	if err := s.appendToDamageList(it); err != nil {
		s.damageUnlisted = true
		s.cfg.Log.Warn("cannot record a damaged block", "dir", s.cfg.Dir, "block", it.id, "err", err)
	}
}

func (s *Store) appendToDamageList(it item) error {
	f, err := s.cfg.FS.OpenFile(path.Join(s.cfg.Dir, damageListName), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(appendDamage(nil, it), int64(s.damageListed*damageEntry))
	if err == nil {
		err = f.Sync()
	}
	if err == nil && s.damageListed == 0 {
		err = s.cfg.FS.SyncDir(s.cfg.Dir)
	}
	s.damageListed++
	return errors.Join(err, f.Close())
}

// saveDamage writes the list anew if it lacks blocks, or has repaired ones.
func (s *Store) saveDamage() error {
	s.damageMu.Lock()
	defer s.damageMu.Unlock()
	var list []byte
	s.mu.RLock()
	for id := range s.unreadable { // the order does not matter
		if it, ok := s.index.Get(item{id: id}); ok {
			list = appendDamage(list, it)
		}
	}
	s.mu.RUnlock()
	if len(list)/damageEntry == s.damageListed && !s.damageUnlisted {
		return nil
	}
	err := replaceFile(s.cfg.FS, s.cfg.Dir, damageListName, list)
	s.damageUnlisted = err != nil
	if err == nil {
		s.damageListed = len(list) / damageEntry
	}
	return err
}

func (s *Store) loadDamage() error {
	list, err := readFileUpTo(s.cfg.FS, path.Join(s.cfg.Dir, damageListName), math.MaxInt32)
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	s.damageListed = len(list) / damageEntry
	for entry := range slices.Chunk(list[:s.damageListed*damageEntry], damageEntry) {
		id := chunk.BlockID(entry)
		s.noteUnreadable(item{id: id, at: location{binary.BigEndian.Uint32(entry[len(id):]), binary.BigEndian.Uint32(entry[len(id)+4:])}})
	}
	return err
}
