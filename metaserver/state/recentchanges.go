package state

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// This file records the changes that a replica applies in its recent.Log. No result depends on that.

// fileAt returns what a name refers to, or the zero value.
func fileAt(v kv.View, s tree.Space, dir meta.Ino, name string) fsevents.File {
	res, _ := s.Read(v, &meta.Lookup{Parent: dir, Name: name}) // the change itself fails on a damaged record
	if found, ok := res.(*meta.EntryResult); ok {
		return fsevents.File{Ino: found.Attr.Ino, Mode: found.Attr.Mode}
	}
	return fsevents.File{}
}

// replacedBy returns the inode whose name an operation is about to take.
func (m *Machine) replacedBy(v kv.View, d *DriveState, op meta.Op) fsevents.File {
	if move, ok := op.(*meta.Rename); ok && m.recent != nil {
		return fileAt(v, d.Space(), move.NewParent, move.NewName)
	}
	if link, ok := op.(*meta.Link); ok && link.Replace && m.recent != nil {
		return fileAt(v, d.Space(), link.Parent, link.Name)
	}
	return fsevents.File{}
}

var eventKinds = [...]fsevents.Kind{
	feedCreated: fsevents.Created, feedRemoved: fsevents.Removed, feedRenamed: fsevents.Renamed,
	feedSwapped: fsevents.Exchanged, feedWritten: fsevents.Written, feedAttrsSet: fsevents.AttrsSet,
}

func changeOf(e *feedEvent) recent.Change {
	return recent.Change{Kind: eventKinds[e.Kind], File: fsevents.File{Ino: e.Ino}, At: recent.Name(e.At), To: recent.Name(e.To)}
}

// noteChange records a session's mutation that has succeeded.
func (m *Machine) noteChange(s *Session, op meta.Op, res meta.Result, replaced fsevents.File) {
	e, ok := eventOf(op, res)
	if !ok || m.recent == nil || replaced.Ino == e.Ino { // a rename between two links of one inode does nothing
		return
	}
	c := changeOf(&e)
	c.Session, c.Replaced = s.ID, replaced
	links := uint32(0)
	switch res := res.(type) {
	case *meta.EntryResult:
		c.File.Mode, links = res.Attr.Mode, res.Attr.Nlink
	case *meta.AttrResult:
		c.File.Mode = res.Attr.Mode
	}
	switch {
	case op.Kind() != meta.KindLink:
	case links > 1:
		c.Kind = fsevents.Linked
	case replaced.Ino != 0: // watchers see an upload as a file that is moved in from elsewhere
		c.Kind, c.At, c.To = fsevents.Renamed, recent.Name{}, c.At
	default: // or that is created and written
		m.recent.Add(s.Drive, c)
		c.Kind, c.At = fsevents.Written, recent.Name{}
	}
	m.recent.Add(s.Drive, c)
}

// notePatch records the events of a merge, before its patch is applied.
func (m *Machine) notePatch(v kv.View, d *DriveState, events feedEvents) {
	if m.recent == nil {
		return
	}
	removed := map[place]bool{}
	for i := range events {
		e := &events[i]
		if (e.Kind == feedRemoved || e.Kind == feedCreated) && !removed[e.At] { // a creation can replace a file
			if old := fileAt(v, d.Space(), e.At.Dir, e.At.Name); old.Ino != 0 {
				m.recent.Add(d.ID, recent.Change{Kind: fsevents.Removed, File: old, At: recent.Name(e.At)})
			}
			removed[e.At] = true
		}
		if e.Kind != feedRemoved {
			m.recent.Add(d.ID, changeOf(e))
		}
		if e.Kind == feedCreated {
			m.recent.Add(d.ID, recent.Change{Kind: fsevents.Written, File: fsevents.File{Ino: e.Ino}})
		}
	}
}
