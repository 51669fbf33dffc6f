package watchset

import (
	"maps"
	"slices"
	"time"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// OpenFiles are the files that other mounts have changed and not closed yet. The servers know nothing
// of a close, so each call asks about these files again. The zero value is empty, and a value never changes.
type OpenFiles struct {
	Files []fsevents.OpenFile
	// Closes are the events to raise when a file is closed, one for each of its names.
	Closes    map[meta.Ino][]fsevents.Event
	ChangedAt time.Time
}

// Question returns Open and Wait of the next call. The longer the files stay unchanged, the less often it asks.
func (o OpenFiles) Question() (files []fsevents.OpenFile, wait time.Duration) {
	if len(o.Files) == 0 {
		return nil, 0
	}
	return o.Files, max(50*time.Millisecond, time.Since(o.ChangedAt)/4)
}

// Follow returns the events of a reply with the closes before them, and the files that are open afterwards.
// Of the events that write a file, all have File.Open set but the last one before the close.
func (o OpenFiles) Follow(reply *fsevents.Reply) (events []fsevents.Event, after OpenFiles) {
	after = OpenFiles{Files: reply.Open, Closes: map[meta.Ino][]fsevents.Event{}, ChangedAt: o.ChangedAt}
	isOpen := map[meta.Ino]bool{}
	for _, f := range reply.Open {
		isOpen[f.Ino] = true
	}
	changes := withoutRepeatedWrites(reply.Events)
	last := lastWrites(changes)
	for _, ino := range slices.Sorted(maps.Keys(o.Closes)) {
		if isOpen[ino] {
			after.Closes[ino] = o.Closes[ino]
		} else if _, written := last[ino]; !written {
			events = append(events, o.Closes[ino]...)
		}
	}
	for i, e := range changes {
		switch {
		case !isOpen[e.File.Ino]:
			e.File.Open = writes(e) && i < last[e.File.Ino]
		case writes(e):
			after.closeAt(e.File, e.Path, e.Path)
			after.ChangedAt, e.File.Open = time.Now(), true
		case e.Kind == fsevents.Renamed && after.Closes[e.File.Ino] != nil:
			after.closeAt(e.File, e.Path, e.To)
		}
		events = append(events, e)
	}
	return events, after
}

// writes reports whether an event shows that another mount had the file open for writing.
func writes(e fsevents.Event) bool {
	return !e.Own && (e.Kind == fsevents.Created || e.Kind == fsevents.Written)
}

// withoutRepeatedWrites keeps only the last write under each name.
func withoutRepeatedWrites(events []fsevents.Event) (kept []fsevents.Event) {
	seen := map[entryEvent]bool{}
	for _, e := range slices.Backward(events) {
		if key := keyOf(e.Kind, e.Path); e.Kind != fsevents.Written || !seen[key] {
			kept, seen[key] = append(kept, e), true
		}
	}
	slices.Reverse(kept)
	return kept
}

// lastWrites returns the index at which each file's last write begins. A write has an event for each name of the file.
func lastWrites(events []fsevents.Event) map[meta.Ino]int {
	last := map[meta.Ino]int{}
	goesOn := map[meta.Ino]bool{} // a further write is that under another name
	for i, e := range events {
		ino := e.File.Ino
		if writes(e) && !goesOn[ino] {
			last[ino] = i
		}
		goesOn[ino] = e.Kind == fsevents.Written || goesOn[ino] && e.Kind != fsevents.Renamed
	}
	return last
}

// closeAt makes the close of a file be raised at a path, instead of at the name that ends old.
func (o OpenFiles) closeAt(file fsevents.File, old, path fsevents.Path) {
	closes := slices.DeleteFunc(slices.Clone(o.Closes[file.Ino]), func(e fsevents.Event) bool {
		return keyOf(e.Kind, e.Path) == keyOf(fsevents.Closed, old)
	})
	o.Closes[file.Ino] = append(closes, fsevents.Event{Kind: fsevents.Closed, File: file, Path: path})
}

// FollowMissed is Follow for the events of Set.CatchUp, whose writers are unknown. ask returns those of
// some files that any other mount has open.
func (o OpenFiles) FollowMissed(events []fsevents.Event, ask func([]fsevents.OpenFile) ([]fsevents.OpenFile, error)) ([]fsevents.Event, OpenFiles, error) {
	var written []fsevents.OpenFile
	for _, e := range events {
		if e.Kind == fsevents.Written && o.Closes[e.File.Ino] == nil {
			written = append(written, fsevents.OpenFile{Ino: e.File.Ino})
		}
	}
	reply := &fsevents.Reply{Events: events, Open: slices.Clone(o.Files)}
	for files := range slices.Chunk(written, fsevents.MaxOpen) {
		open, err := ask(files)
		if err != nil {
			return nil, o, err
		}
		reply.Open = append(reply.Open, open...)
	}
	events, after := o.Follow(reply)
	return events, after, nil
}
