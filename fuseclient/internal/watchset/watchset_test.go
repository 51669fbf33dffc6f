package watchset

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// tree maps paths to inodes. Inodes below 100 are directories, and "." is the root.
type tree map[string]meta.Ino

func (t tree) entry(name string) fsevents.InspectedEntry {
	e := fsevents.InspectedEntry{PathStep: fsevents.PathStep{Name: meta.RawPath(path.Base(name)), Ino: t[name]}, Mode: meta.ModeRegular}
	if t[name] < 100 {
		e.Mode = meta.ModeDir
	}
	return e
}

func (t tree) path(name string) fsevents.Path {
	if name == "." {
		return nil
	}
	return append(t.path(path.Dir(name)), t.entry(name).PathStep)
}

// read answers for one inode at a time.
func (t tree) read(call fsevents.InspectCall) (*fsevents.InspectReply, error) {
	reply := &fsevents.InspectReply{Done: 1, Now: time.Now().UnixNano()}
	for name, ino := range t {
		if ino != call.Inodes[0] {
			continue
		}
		found := fsevents.InspectedInode{Path: t.path(name), Self: t.entry(name)}
		for _, child := range slices.Sorted(maps.Keys(t)) {
			if child != "." && path.Dir(child) == name {
				found.Entries = append(found.Entries, t.entry(child))
			}
		}
		reply.Found = append(reply.Found, found)
	}
	return reply, nil
}

func describe(events []fsevents.Event) (lines []string) {
	kinds := map[fsevents.Kind]string{fsevents.Created: "create", fsevents.Removed: "remove", fsevents.Written: "write", fsevents.Closed: "close"}
	for _, e := range events {
		var names []string
		for _, step := range e.Path {
			names = append(names, string(step.Name))
		}
		line := fmt.Sprint(kinds[e.Kind], " ", strings.Join(names, "/"))
		if e.File.Gone {
			line += " gone"
		}
		lines = append(lines, line)
	}
	return lines
}

func catchUp(s *Set, watched []meta.Ino, drive tree) (events []fsevents.Event, err error) {
	_, err = s.CatchUp(Missed{Since: time.Now(), Watched: watched}, drive.read, func(raised []fsevents.Event) error {
		events = raised
		return nil
	})
	return events, err
}

func TestCatchUp(t *testing.T) {
	drive, watched := tree{".": 1, "old": 2, "old/a": 100, "b": 101, "same": 102}, []meta.Ino{1, 2, 101}
	s := New(journal{}, nil)
	if err := s.Watch(watched, drive.read); err != nil {
		t.Fatal(err)
	}
	drive["told"] = 103
	s.Apply(1, []fsevents.Event{{Kind: fsevents.Created, File: fsevents.File{Ino: 103, Mode: meta.ModeRegular}, Path: drive.path("told")}})

	drive = tree{".": 1, "b": 104, "same": 102, "new": 3, "new/c": 105}
	failure := errors.New("no replay")
	if _, err := s.CatchUp(Missed{Since: time.Now(), Watched: watched}, drive.read, func([]fsevents.Event) error { return failure }); !errors.Is(err, failure) {
		t.Errorf("a failed replay gives %v", err)
	}
	events, err := catchUp(s, watched, drive)
	want := []string{
		"remove old/a", "remove b gone", "remove old gone", "remove told",
		"create b", "write b", "create new", "create new/c", "write new/c",
	}
	if got := describe(events); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v", got, err)
	}
	if events, err = catchUp(s, watched, drive); len(events) > 0 || err != nil {
		t.Errorf("the second time: %q, %v", describe(events), err)
	}
}

func TestPostponedRemovalIsReportedOnce(t *testing.T) {
	before, after := tree{".": 1, "lib": 2, "lib/c": 100, "lib/back": 101}, tree{".": 1, "old": 2, "old/back": 101}
	removal := func(name string) fsevents.Event {
		return fsevents.Event{Kind: fsevents.Removed, Path: before.path(name), File: fsevents.File{Ino: before[name], Mode: meta.ModeRegular}}
	}
	for name, listed := range map[string]tree{"listed before": before, "listed afterwards": after, "not listed": nil} {
		s, watched := New(journal{}, nil), []meta.Ino{2}
		if listed != nil {
			if err := s.Watch(watched, listed.read); err != nil {
				t.Fatal(err)
			}
		}
		s.Postpone([]fsevents.Event{removal("lib/c"), removal("lib/back")})
		for _, want := range [][]string{{"remove old/c"}, nil} {
			if events, err := catchUp(s, watched, after); err != nil || !slices.Equal(describe(events), want) {
				t.Errorf("%s: got %q, %v; want %q", name, describe(events), err, want)
			}
		}
	}
}

func TestCatchUpOnFilesThatMayBeWatched(t *testing.T) {
	drive, saved := tree{".": 1, "removed": 100, "same": 101}, journal{}
	s := New(saved, nil)
	if err := s.Watch([]meta.Ino{1}, drive.read); err != nil {
		t.Fatal(err)
	}
	delete(drive, "removed")
	var got []string
	missed := Missed{Since: time.Now(), Root: 1, Watched: []meta.Ino{1}, MaybeWatched: []meta.Ino{1, 100, 101}}
	_, err := s.CatchUp(missed, drive.read, func(events []fsevents.Event) error {
		got = describe(events)
		return nil
	})
	if err != nil || !slices.Equal(got, []string{"remove removed gone"}) {
		t.Errorf("got %q, %v", got, err)
	}
	if len(saved) != 2 { // the root and its entry
		t.Errorf("the journal has %v", saved)
	}
}

// A watch can be found after a large merge, but before the leader has said that changes are missing.
func TestCatchUpOnADirectoryThatWasReadLate(t *testing.T) {
	drive, missed := tree{".": 1, "src": 2, "src/merged": 100}, Missed{Since: time.Now().Add(-time.Minute), Root: 1, Watched: []meta.Ino{2}}
	changedAt := time.Now().UnixNano()
	read := func(call fsevents.InspectCall) (*fsevents.InspectReply, error) {
		reply, err := drive.read(call)
		reply.Found[0].Self.Ctime, reply.Found[0].Entries[0].Ctime = changedAt, changedAt
		return reply, err
	}
	s := New(journal{}, nil)
	if err := s.Watch(missed.Watched, read); err != nil {
		t.Fatal(err)
	}
	for _, wantReport := range []bool{true, false} {
		var got []string
		unlisted, err := s.CatchUp(missed, read, func(events []fsevents.Event) error {
			got = describe(events)
			return nil
		})
		if err != nil || slices.Contains(got, "create src/merged") != wantReport || (len(unlisted) == 1) != wantReport {
			t.Errorf("want a report: %v; got %q, %v, %v", wantReport, got, unlisted, err)
		}
	}
}

// journal maps Dir and Name to the whole Name.
type journal map[fsevents.PathStep]Name

func (j journal) Record(n Name) {
	key := (fsevents.PathStep{Ino: n.Dir, Name: n.Name})
	if n.File.Ino == 0 {
		delete(j, key)
	} else {
		j[key] = n
	}
}

func TestCatchUpInTheNextDaemon(t *testing.T) {
	drive, watched, saved := tree{".": 1, "old": 2, "old/a": 100, "b": 101, "same": 102}, []meta.Ino{1, 2}, journal{}
	s := New(saved, nil)
	if err := s.Watch(watched, drive.read); err != nil {
		t.Fatal(err)
	}
	drive["told"] = 101
	s.Apply(1, []fsevents.Event{{Kind: fsevents.Renamed, File: fsevents.File{Ino: 101, Mode: meta.ModeRegular}, Path: drive.path("b"), To: drive.path("told")}})

	s, drive = New(saved, slices.Collect(maps.Values(saved))), tree{".": 1, "same": 102, "new": 103}
	events, err := catchUp(s, watched, drive)
	if got, want := describe(events), []string{"remove old/a", "remove old gone", "remove told", "create new", "write new"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v", got, err)
	}
	if len(saved) != 3 { // the root and its two entries
		t.Errorf("the journal has %v", saved)
	}
	s.Clear()
	if len(saved) != 0 {
		t.Errorf("the journal still has %v", saved)
	}
}

func TestNextDaemonReportsAFileWhoseDirectoryIsNotWatched(t *testing.T) {
	drive, watched, saved := tree{".": 1, "etc": 2, "etc/a": 100, "etc/b": 100}, []meta.Ino{100}, journal{}
	s := New(saved, nil)
	if err := s.Watch(watched, tree{".": 1, "etc": 2, "etc/a": 100}.read); err != nil {
		t.Fatal(err)
	}
	s.Apply(1, []fsevents.Event{{Kind: fsevents.Renamed, File: fsevents.File{Ino: 100, Mode: meta.ModeRegular}, Path: drive.path("etc/a"), To: drive.path("etc/b")}})

	events, err := catchUp(New(saved, slices.Collect(maps.Values(saved))), watched, tree{".": 1, "etc": 2})
	if got := describe(events); err != nil || !slices.Equal(got, []string{"remove etc/b gone"}) || len(saved) != 0 {
		t.Errorf("got %q, %v; the journal has %v", got, err, saved)
	}
}

func TestCloseFollowsARename(t *testing.T) {
	drive, file := tree{"a": 100, "b": 100}, fsevents.File{Ino: 100}
	stillOpen := []fsevents.OpenFile{{Ino: 100}}
	events, open := OpenFiles{}.Follow(&fsevents.Reply{Open: stillOpen, Events: []fsevents.Event{
		{Kind: fsevents.Written, File: file, Path: drive.path("a")}, {Kind: fsevents.Renamed, File: file, Path: drive.path("a"), To: drive.path("b")},
	}})
	if asked, _ := open.Question(); !events[0].File.Open || !slices.Equal(asked, stillOpen) {
		t.Fatalf("%+v; the next call asks about %v", events, asked)
	}
	if events, _ = open.Follow(&fsevents.Reply{}); !slices.Equal(describe(events), []string{"close b"}) {
		t.Errorf("got %q", describe(events))
	}
}
