package push

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/pushnote"
	"agentdrive/metaserver/meta"
)

// A push records each write as planned just before it sends the write, and as done together with the next plan. So a kill leaves
// only the last writes uncertain. The next push finds out whether those have happened: each upload carries a mark that no other has.

// etagOf identifies the content that a mirror, or the base of a fork, has at a path.
func etagOf(f *meta.ObjectFile) string {
	if f.Object != nil {
		return f.Object.ETag
	}
	return fmt.Sprintf("type %o, size %d", f.Mode&meta.ModeType, f.Size)
}

// confirm notes that a write has happened.
func (e *entry) confirm(w meta.PushedWrite, etag, version string) {
	w.ETag, w.Version = etag, version
	e.record.Done, e.record.Planned = w, meta.PushedWrite{}
}

// objectIsOurs reports whether the object is the recorded upload, and not merely a copy that somebody has put back.
func (e *entry) objectIsOurs() bool {
	o, w := e.object, e.record.Done
	return o != nil && o.etag == w.ETag && o.mark.String() == w.Mark && (w.Version == "" || o.version == "" || o.version == w.Version)
}

// baseDigest returns the digest of the base's object as far as it is known. With KMS, only a record ties an ETag to a digest.
func (e *entry) baseDigest() string {
	if w := e.record.Done; w.ETag == e.base.Object.ETag {
		return parseMark(w.Mark).etag
	}
	return e.base.Object.ETag
}

// isAsPushed reports whether the fork has left a path alone since its recorded write.
func (p *pusher) isAsPushed(e *entry) bool {
	w := e.record.Done
	if w.Deleted || !e.exists {
		return w.Deleted && !e.exists
	}
	isKept := slices.ContainsFunc(p.snapshots.earlier, func(s meta.SnapshotInfo) bool { return s.Name == w.Snapshot })
	return isKept && !slices.Contains(e.differsFrom, w.Snapshot)
}

// completeRecord confirms a planned write whose result is in the bucket.
func (p *pusher) completeRecord(ctx context.Context, e *entry) error {
	if e.record.Planned.Snapshot == "" {
		p.convertUnrecorded(e)
	}
	switch o, w := e.object, e.record.Planned; {
	case o == nil && w.Deleted:
		e.confirm(w, "", "")
	case o != nil && o.mark.String() == w.Mark:
		// The mark alone is not enough, because some programs keep an object's metadata when they change its content.
		same, err := p.bucket.hasContent(ctx, e.key, o, o.mark.etag)
		if same {
			e.confirm(w, o.etag, o.version)
		}
		return err
	}
	return nil
}

// convertUnrecorded makes a record from what release 0.5 has left: the marks of objects, and the note of its last snapshot.
func (p *pusher) convertUnrecorded(e *entry) {
	last := p.snapshots.lastUnrecorded
	if last.Created <= e.record.Push {
		return
	}
	w := meta.PushedWrite{Snapshot: last.Name, Base: etagOf(&e.base)}
	if o := e.object; o != nil && o.mark.owner == ownerOf(p.forkID, e.key) && o.mark.snapshotTime <= last.Created {
		w.Mark = o.mark.String()
		if len(e.differsFrom) > 0 {
			w.Snapshot = e.differsFrom[0]
		}
		e.record.Planned = w
		return
	}
	pushedAll := !pushnote.IsUncertain(last, p.snapshots.all)
	if pushedAll && e.changed && !slices.Contains(e.differsFrom, last.Name) && (e.exists || strings.Contains(last.Note, "; deleting")) {
		w.Deleted = !e.exists
		e.record.Done = w
	}
}

// writeRecorded is write between its two records.
func (p *pusher) writeRecorded(ctx context.Context, e *entry) error {
	e.record.Planned = meta.PushedWrite{Snapshot: p.snapshots.current.Name, Base: etagOf(&e.base), Deleted: e.action == Delete, Mark: e.headers.Get(markHeader)}
	p.recordsMu.Lock()
	batch := append(p.unrecorded, e)
	p.unrecorded = nil
	p.recordsMu.Unlock()
	if err := p.storeRecords(ctx, batch); err != nil {
		return err
	}
	if err := p.write(ctx, e); err != nil {
		return err
	}
	if e.stopsPush() {
		e.record.Planned = meta.PushedWrite{}
	}
	p.recordsMu.Lock()
	defer p.recordsMu.Unlock()
	p.unrecorded = append(p.unrecorded, e)
	return nil
}

// recordResults records the writes that have happened. A complete push also moves the other
// records to its snapshot, so that earlier snapshots can go, and deletes those that are outdated.
func (p *pusher) recordResults(ctx context.Context, complete bool) error {
	if !complete {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
		defer cancel()
		return p.storeRecords(ctx, p.unrecorded)
	}
	for _, e := range p.entries {
		e.record.Planned = meta.PushedWrite{}
		switch w := &e.record.Done; {
		case w.Snapshot == p.snapshots.current.Name, e.action == Keep:
		case p.isAsPushed(e), e.digest != nil && e.digest.etag == parseMark(w.Mark).etag:
			w.Snapshot = p.snapshots.current.Name
		default:
			e.record = meta.PushedPath{Path: e.path}
		}
	}
	return p.storeRecords(ctx, p.entries)
}

// storeRecords sends the records that have changed.
func (p *pusher) storeRecords(ctx context.Context, entries []*entry) error {
	var changed []meta.PushedPath
	p.recordsMu.Lock()
	for _, e := range entries {
		if old := p.records[e.path]; old.Done != e.record.Done || old.Planned != e.record.Planned || old.Mirrored != e.record.Mirrored {
			changed, p.records[e.path] = append(changed, e.record), e.record
		}
	}
	p.recordsMu.Unlock()
	for batch := range slices.Chunk(changed, meta.MaxPushedPerCall) {
		call := meta.PushedCall{Group: p.drive.Group, Drive: p.drive.ID, Push: p.snapshots.current.Created, Paths: batch}
		if err := p.Meta.Leader(ctx, call.Group, meta.CallRecordPushed, &call, &meta.Empty{}); err != nil {
			return err
		}
		p.Progress.Checked.Add(1)
	}
	return nil
}
