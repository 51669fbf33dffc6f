package state

import (
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
)

// observation answers a mount's fsevents.Call or fsevents.InspectCall from one state.
type observation struct {
	teller
	session meta.SessionID
	written map[fsevents.OpenFile]bool // by other sessions, in the events so far
	paths   map[meta.Ino]fsevents.Path // of directories, at the time of the current event; nil if outside
	links   hardLinks
}

func observe(v kv.View, o *fsevents.Observer, places Places) (*observation, error) {
	d, err := LoadDrive(v, o.Drive)
	if err == nil && d.Dropped {
		err = errs.E("events", errs.NotExist, "the drive was deleted", nil)
	}
	t := teller{v: v, drive: d.ID, space: d.Space(), root: o.Root, places: places, was: map[meta.Ino]place{}}
	return &observation{
		teller: t, session: o.Session, written: map[fsevents.OpenFile]bool{}, paths: map[meta.Ino]fsevents.Path{}, links: newHardLinks(),
	}, err
}

// maxEventBytes is about the size of a reply with events or entries. One with more events is a burst,
// after which the mount compares its watched directories instead.
const maxEventBytes = 2 << 20

func stepBytes(name meta.RawPath) int { return 100 + 2*len(name) }

// eventsOf adds the paths to changes, which must include all up to this state. It goes from the newest
// to the oldest, as the teller does. It returns false if the events do not fit into a reply.
func (o *observation) eventsOf(changes []recent.Change) (events []fsevents.Event, ok bool, err error) {
	for _, c := range changes {
		o.links.want(c.File.Ino)
		if at := place(c.To); at.Dir != 0 {
			o.places.Put(o.drive, c.File.Ino, at.Dir, at.Name)
		} else if c.Kind == fsevents.Created || c.Kind == fsevents.Linked {
			o.places.Put(o.drive, c.File.Ino, c.At.Dir, c.At.Name)
		}
	}
	size := 0
	for _, c := range slices.Backward(changes) {
		found, err := o.eventsOfChange(&c)
		if err != nil {
			return nil, false, err
		}
		o.goBackBefore(&c)
		if len(found) == 0 {
			continue
		}
		writes := c.Kind == fsevents.Written || c.Kind == fsevents.Created && c.File.Mode&meta.ModeType == meta.ModeRegular
		if writes && c.Session != o.session && c.Session != 0 {
			o.written[fsevents.OpenFile{Ino: c.File.Ino, Session: c.Session}] = true
		}
		if n := len(events) - len(found); n >= 0 && slices.EqualFunc(found, events[n:], isRepeat) {
			continue
		}
		for _, e := range found {
			for _, step := range slices.Concat(e.Path, e.To) {
				size += stepBytes(step.Name) / 3
			}
			size += stepBytes("")
		}
		if size > maxEventBytes {
			return nil, false, nil
		}
		events = append(events, found...)
	}
	slices.Reverse(events)
	return events, true, nil
}

func isRepeat(a, b fsevents.Event) bool {
	return a.Kind == b.Kind && a.Kind >= fsevents.Written && a.File.Ino == b.File.Ino
}

func (o *observation) goBackBefore(c *recent.Change) {
	o.links.goBackBefore(c)
	if c.Kind != fsevents.Removed && c.To.Dir == 0 {
		return
	}
	o.was[c.File.Ino] = place(c.At)
	if c.Replaced.Ino != 0 {
		o.was[c.Replaced.Ino] = place(c.To)
	}
	if isDirMode(c.File.Mode) || isDirMode(c.Replaced.Mode) {
		clear(o.paths)
	}
}

func isDirMode(mode uint32) bool { return mode&meta.ModeType == meta.ModeDir }

// eventsOfChange returns the events that the observer may and should get for a change. The servers do not know
// through which name a file was written, so a change of the inode alone is reported under each of its names.
func (o *observation) eventsOfChange(c *recent.Change) (events []fsevents.Event, err error) {
	names := []place{place(c.At)}
	switch {
	case c.At.Dir != 0 || c.To.Dir != 0:
	case c.Session == o.session:
		return nil, nil
	case c.File.Ino == o.root:
		return []fsevents.Event{{Kind: c.Kind, File: c.File}}, nil
	default:
		if names, err = o.namesOf(c.File.Ino); err != nil {
			return nil, err
		}
	}
	for _, at := range names {
		e, inside, err := o.eventAt(at, c)
		if err != nil {
			return nil, err
		} else if inside {
			events = append(events, e)
		}
	}
	return events, nil
}

func (o *observation) eventAt(at place, c *recent.Change) (e fsevents.Event, inside bool, err error) {
	e = fsevents.Event{Kind: c.Kind, File: c.File, Replaced: c.Replaced, Own: c.Session == o.session}
	if e.Path, err = o.pathTo(at, c.File.Ino); err != nil {
		return e, false, err
	}
	if e.To, err = o.pathTo(place(c.To), c.File.Ino); err != nil || e.Path == nil && e.To == nil {
		return e, false, err
	}
	if e.To == nil && e.Kind == fsevents.Renamed {
		e.Replaced = fsevents.File{}
	}
	if e.Own {
		return e, true, nil
	}
	err = o.complete(&e.File)
	if err == nil && e.Replaced.Ino != 0 {
		err = o.complete(&e.Replaced)
	}
	return e, e.Kind != fsevents.Written || e.File.Mode&meta.ModeType == meta.ModeRegular, err
}

// complete adds what the state knows of a file.
func (o *observation) complete(f *fsevents.File) error {
	attr, err := o.attrOf(f.Ino)
	f.Gone = attr.Nlink == 0
	if attr.Mode != 0 {
		f.Mode = attr.Mode
	}
	return err
}

// attrOf returns the zero value for an inode that does not exist.
func (o *observation) attrOf(ino meta.Ino) (meta.Attr, error) {
	res, err := o.space.Read(o.v, &meta.GetAttr{Ino: ino})
	if found, ok := res.(*meta.AttrResult); ok && err == nil {
		return found.Attr, nil
	} else if errs.Is(err, errs.Stale) {
		err = nil
	}
	return meta.Attr{}, err
}

// pathTo returns the path of a name that refers to ino, or nil if the name is not below the root.
func (o *observation) pathTo(at place, ino meta.Ino) (fsevents.Path, error) {
	step := fsevents.PathStep{Name: meta.RawPath(at.Name), Ino: ino}
	switch at.Dir {
	case o.root:
		return fsevents.Path{step}, nil
	case 0, meta.RootIno:
		return nil, nil
	}
	above, known := o.paths[at.Dir]
	if !known {
		o.paths[at.Dir] = nil // ends a way up that runs in a circle, because a place was remembered wrongly
		up, err := o.find(at.Dir)
		if err == nil {
			above, err = o.pathTo(up, at.Dir)
		}
		if err != nil {
			return nil, err
		}
		o.paths[at.Dir] = above
	}
	if above == nil {
		return nil, nil
	}
	return append(slices.Clip(above), step), nil
}

// ReadEvents answers an EventsCall from the state after the entry applied. The reply has no cursor
// while a merge is half applied, because that state has no valid paths. Its Open lists the files that may be open.
func (m *Machine) ReadEvents(v kv.View, applied uint64, q *fsevents.Call, now int64, places Places) (*fsevents.Reply, error) {
	o, err := observe(v, &q.Observer, places)
	if err != nil {
		return nil, err
	}
	if _, merging, err := MergeInto(v, q.Drive); merging || err != nil {
		return &fsevents.Reply{}, err
	}
	reply := &fsevents.Reply{Cursor: fsevents.Cursor{Group: m.Group, Index: applied}, Missed: true}
	if q.Cursor.Index != 0 && (q.Cursor.Group != m.Group || q.Cursor.Index > applied) {
		return reply, nil // the drive has moved, or the metadata has gone back
	}
	changes, complete := m.recent.After(q.Drive, recent.Position{Index: q.Cursor.Index, Time: now - int64(q.Age)}, applied)
	if complete {
		reply.Events, complete, err = o.eventsOf(changes)
	}
	for _, f := range q.Open[:min(len(q.Open), fsevents.MaxOpen)] {
		if inside, _ := o.space.InSubtree(v, q.Root, f.Ino); inside { // a deleted file counts as closed
			o.written[f] = true
		}
	}
	reply.Missed, reply.Open = !complete, slices.Collect(maps.Keys(o.written))
	return reply, err
}

// Inspect answers an InspectCall.
func Inspect(v kv.View, q *fsevents.InspectCall, places Places) (*fsevents.InspectReply, error) {
	const maxInodes, pageEntries = 1024, 1024
	o, err := observe(v, &q.Observer, places)
	if err != nil {
		return nil, err
	}
	if _, merging, err := MergeInto(v, q.Drive); merging || err != nil {
		return &fsevents.InspectReply{Cookie: q.Cookie}, err
	}
	for _, ino := range q.Inodes {
		o.links.want(ino)
	}
	reply := &fsevents.InspectReply{Cookie: q.Cookie}
	for size := 0; reply.Done < min(len(q.Inodes), maxInodes) && size < maxEventBytes/2; {
		found, inside, err := o.inspect(q.Inodes[reply.Done])
		page := &meta.DirResult{EOF: true}
		if inside && isDirMode(found.Self.Mode) {
			var res meta.Result
			res, err = o.space.Read(v, &meta.ReadDir{Dir: found.Self.Ino, Cookie: reply.Cookie, Limit: pageEntries, Plus: true})
			page, _ = res.(*meta.DirResult)
		}
		if err != nil {
			return nil, err
		}
		for i := range page.Entries {
			e := &page.Entries[i]
			found.Entries, reply.Cookie = append(found.Entries, inspected(e.Name, &e.Attr)), e.Cookie
			size += stepBytes(meta.RawPath(e.Name))
		}
		for _, step := range found.Path {
			size += stepBytes(step.Name)
		}
		if inside {
			reply.Found = append(reply.Found, found)
		}
		if page.EOF {
			reply.Done, reply.Cookie = reply.Done+1, 0
		}
	}
	return reply, nil
}

func (o *observation) inspect(ino meta.Ino) (found fsevents.InspectedInode, inside bool, err error) {
	var at place
	if ino != o.root {
		names, err := o.namesOf(ino)
		for i := 0; i < len(names) && err == nil && found.Path == nil; i++ {
			at = names[i]
			found.Path, err = o.pathTo(at, ino)
		}
		if found.Path == nil {
			return found, false, err
		}
	}
	attr, err := o.attrOf(ino)
	found.Self = inspected(at.Name, &attr)
	return found, attr.Nlink > 0, err
}

func inspected(name string, a *meta.Attr) fsevents.InspectedEntry {
	step := fsevents.PathStep{Name: meta.RawPath(name), Ino: a.Ino}
	return fsevents.InspectedEntry{PathStep: step, Mode: a.Mode, DataVersion: a.DataVersion, Mtime: a.Mtime, Ctime: a.Ctime}
}
