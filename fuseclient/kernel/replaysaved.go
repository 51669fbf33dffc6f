//go:build linux

package kernel

import (
	"encoding/json"
	"hash/fnv"
	"time"

	"agentdrive/fuseclient/internal/watchset"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// This file records for the next daemon what the watching programs have been told. Without the names, that daemon
// could not tell which files were removed among missed changes. Without the open files, it would raise no IN_CLOSE_WRITE.

var (
	replayedUntilKey = savedKey{kind: savedReplayedUntil}
	hiddenUserKey    = savedKey{kind: savedHiddenUser}
	openFilesKey     = savedKey{kind: savedOpenFiles}
)

// inheritedEvents is what an earlier daemon has recorded.
type inheritedEvents struct {
	since  time.Time // up to when it has raised events; zero without such a daemon
	hidden bool      // see watchers.Watches.Hidden
	names  []watchset.Name
	open   watchset.OpenFiles
}

// replayJournal implements replay.Journal.
type replayJournal struct{ saved *savedStore }

func watchedNameKey(dir meta.Ino, name meta.RawPath) savedKey {
	hash := fnv.New64a()
	hash.Write([]byte(name))
	return savedKey{savedWatchedName, [3]uint64{uint64(dir), hash.Sum64()}}
}

func (s replayJournal) Record(n watchset.Name) {
	key := watchedNameKey(n.Dir, n.Name)
	if n.File.Ino == 0 {
		s.saved.remove(key)
	} else if s.saved != nil {
		tail := []byte(n.Name)
		if n.Name == "" {
			tail, _ = json.Marshal(n.Path) // plain data
		}
		s.saved.replace(key, append(appendWords(nil, key.words[0], key.words[1], 0, uint64(n.File.Ino), uint64(n.File.Mode)), tail...))
	}
}

func (e *inheritedEvents) restoreName(data []byte) {
	w := wordsOf(data)
	n := watchset.Name{Dir: meta.Ino(w[0]), File: fsevents.File{Ino: meta.Ino(w[3]), Mode: uint32(w[4])}}
	tail := data[min(8*len(w), len(data)):]
	if w[1] != watchedNameKey(n.Dir, "").words[1] {
		n.Name = meta.RawPath(tail)
	} else if json.Unmarshal(tail, &n.Path) != nil {
		return // an event is not worth the mount
	}
	e.names = append(e.names, n)
}

// maxOpenFilesBytes holds fsevents.MaxOpen files with long paths, and fits into a record.
const maxOpenFilesBytes = 1 << 21

func (s replayJournal) RecordOpen(open watchset.OpenFiles) {
	if s.saved == nil {
		return
	}
	data, _ := json.Marshal(open) // plain data
	if len(open.Files) == 0 || len(data) > maxOpenFilesBytes {
		data = nil
	}
	s.saved.replace(openFilesKey, data)
}

func (s replayJournal) RecordProgress(until time.Time, hidden bool) {
	if hidden {
		s.saved.put(hiddenUserKey, 0)
	}
	if until.IsZero() {
		s.saved.remove(replayedUntilKey)
	} else {
		s.saved.put(replayedUntilKey, uint64(until.UnixNano()))
	}
}
