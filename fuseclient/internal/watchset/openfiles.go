package watchset

import (
	"maps"
	"slices"
	"time"

	"agentdrive/internal/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// OpenFiles are the files that other mounts have changed and not closed yet. The servers know nothing
// of a close, so each call asks about these files again. The zero value is empty, and a value never changes.
type OpenFiles struct {
	files     []fsevents.OpenFile
	closes    map[meta.Ino]fsevents.Event // to raise when the file is closed
	changedAt time.Time
}

// Question returns Open and Wait of the next call. The longer the files stay unchanged, the less often it asks.
func (o OpenFiles) Question() (files []fsevents.OpenFile, wait time.Duration) {
	if len(o.files) == 0 {
		return nil, 0
	}
	return o.files, max(50*time.Millisecond, time.Since(o.changedAt)/4)
}

// Follow returns the events of a reply with the closes before them, and the files that are open afterwards.
func (o OpenFiles) Follow(reply *fsevents.Reply) (events []fsevents.Event, after OpenFiles) {
	after = OpenFiles{files: reply.Open, closes: map[meta.Ino]fsevents.Event{}, changedAt: o.changedAt}
	isOpen := map[meta.Ino]bool{}
	for _, f := range reply.Open {
		isOpen[f.Ino] = true
	}
	for _, ino := range slices.Sorted(maps.Keys(o.closes)) {
		if isOpen[ino] {
			after.closes[ino] = o.closes[ino]
		} else {
			events = append(events, o.closes[ino])
		}
	}
	for _, e := range reply.Events {
		_, pending := after.closes[e.File.Ino]
		switch {
		case !isOpen[e.File.Ino]:
		case !e.Own && (e.Kind == fsevents.Created || e.Kind == fsevents.Written):
			after.closes[e.File.Ino], after.changedAt = fsevents.Event{Kind: fsevents.Closed, File: e.File, Path: e.Path}, time.Now()
			e.File.Open = true
		case pending && e.Kind == fsevents.Renamed:
			after.closes[e.File.Ino] = fsevents.Event{Kind: fsevents.Closed, File: e.File, Path: e.To}
		}
		events = append(events, e)
	}
	return events, after
}
