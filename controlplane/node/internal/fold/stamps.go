//go:build linux

package fold

import (
	"bytes"
	"encoding/gob"
	"maps"
	"os"

	"agentdrive/metaserver/meta"
)

// stamps is a cache of what the stage has. Its file exists only while it is exact: a fold removes
// the file before its first change, and writes a new one when the stage is durable.
type stamps struct {
	Stage meta.DriveID
	Files map[uint64]stamp // by the inode number in the upper layer
}

// stamp says which inode of the stage stands for a file of the upper layer.
type stamp struct {
	Born      int64 // tells the file from a later one with the same number
	Ctime     int64 // the stage has the file as it was then; 0 if the ctime proves nothing
	Ino       meta.Ino
	Inherited bool
}

// loadStamps returns no stamps if the file is missing, damaged, or for another stage.
func loadStamps(path string, stage meta.DriveID) *stamps {
	var s stamps
	data, err := os.ReadFile(path)
	if err != nil || gob.NewDecoder(bytes.NewReader(data)).Decode(&s) != nil || s.Stage != stage || s.Files == nil {
		return &stamps{stage, map[uint64]stamp{}}
	}
	return &s
}

// update records a finished fold, which began at the time start of the coarse clock.
// A file that changes within the same tick of that clock can keep its times.
func (s *stamps) update(upper *upperLayer, damaged map[meta.Ino]bool, start int64) {
	maps.DeleteFunc(s.Files, func(_ uint64, old stamp) bool { return upper.skipped == 0 || damaged[old.Ino] })
	for number, f := range upper.files {
		if f.skipped {
			continue
		}
		delete(s.Files, number)
		if f.ino == 0 || f.born == 0 || f.born >= start {
			continue
		}
		next := stamp{Born: f.born, Ino: f.ino, Inherited: f.inherited}
		if f.ctime < start && !f.unsettled {
			next.Ctime = f.ctime
		}
		s.Files[number] = next
	}
}

func (s *stamps) save(path string) error {
	var data bytes.Buffer
	if err := gob.NewEncoder(&data).Encode(s); err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", data.Bytes(), 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
