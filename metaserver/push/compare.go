package push

import (
	"context"
	"fmt"
	"iter"
	"path"
	"strings"
	"unicode/utf8"

	"agentdrive/internal/bucket"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// Limits of S3.
const (
	maxKeyLength  = 1024
	maxObjectSize = 5 << 40
)

// compare looks at an entry's object, and sets the entry's action.
func (p *pusher) compare(ctx context.Context, e *entry) (err error) {
	if reason := unfitForS3(e); reason != "" {
		if e.exists {
			e.action, e.reason = Refuse, reason
		}
		return nil
	}
	if e.object, err = p.bucket.stat(ctx, e.key); err != nil {
		return err
	}
	if err := p.completeRecord(ctx, e); err != nil {
		return err
	}
	if e.object == nil {
		e.action, e.reason = actionWithoutObject(e)
	} else if e.action, e.reason, err = p.actionWithObject(ctx, e); err != nil {
		return err
	}
	// A push does not repeat a write that somebody has taken back in the bucket.
	switch takenBack := p.isAsPushed(e) && e.record.Done.Base == etagOf(&e.base) && !e.objectIsOurs(); {
	case e.action == Replace && takenBack:
		e.action, e.reason = Skip, "changed back in the bucket since the last push; to upload the file, write it again"
	case e.action == Create && takenBack:
		e.action, e.reason = Skip, "deleted in the bucket since the last push; to upload the file, write it again"
	case e.action == Delete && takenBack:
		e.action, e.reason = Skip, "the last push deleted the object, and somebody has put it back"
	case e.action == Delete && !p.Delete:
		e.action = Keep
	case e.action == Create:
		err = p.digestFile(ctx, e)
	case e.action == Conflict && e.changed && e.exists && e.base.Object != nil && e.base.Size == e.size:
		// A file that was written with the bytes of its base has no change to conflict with. That is
		// the state of every pushed file after a refresh and an update.
		if err = p.digestFile(ctx, e); err == nil && e.digest.etag == e.baseDigest() {
			e.action, e.reason = unchanged, ""
		}
	}
	return err
}

func unfitForS3(e *entry) (reason string) {
	switch {
	case !utf8.ValidString(e.key):
		return "a key must be UTF-8"
	case len(e.key) > maxKeyLength:
		return fmt.Sprintf("a key can have at most %d bytes", maxKeyLength)
	case e.size > maxObjectSize:
		return "an object can have at most 5 TiB"
	}
	return ""
}

func actionWithoutObject(e *entry) (_ Action, reason string) {
	switch {
	case !e.exists:
		return unchanged, ""
	case e.changed && (!e.hasBaseObject() || e.record.Done.Deleted):
		return Create, ""
	case e.changed:
		return Conflict, "deleted in the bucket, changed in the fork"
	case e.record.Done.Deleted:
		// Either the fork has restored a file whose object it had deleted, or an update has brought a file whose
		// object somebody else has deleted since. An upload would be wrong in the second case.
		return Conflict, "deleted in the bucket, and back in the fork; to upload the file, write it again"
	}
	return unchanged, ""
}

func (p *pusher) actionWithObject(ctx context.Context, e *entry) (_ Action, reason string, err error) {
	isBase, isOurs := e.objectIsBase(), e.objectIsOurs()
	if !e.changed && !isOurs {
		return unchanged, "", nil
	}
	if o := e.file.Object; o != nil && o.Key == e.key && o.Version == "" && o.ETag != e.object.etag {
		return Conflict, "the fork has gone back to content that the bucket no longer has", nil
	}
	// An earlier push may have uploaded the file without the encryption that this push asks for.
	lacksEncryption := isOurs && e.changed && p.chooseEncryption(e.object.headers).Get(encryptionHeader) != e.object.headers.Get(encryptionHeader)
	if e.exists {
		if same, err := p.objectHasFile(ctx, e, isBase, isOurs); same && !lacksEncryption || err != nil {
			return unchanged, "", err
		}
	}
	switch {
	case e.exists && (isBase || isOurs):
		return Replace, "", nil
	case isBase || isOurs:
		return Delete, "", nil
	case e.base.Size > 0 && e.base.Object == nil: // a restore or a canceled detach has copied the file in
		return Conflict, "the drive does not know which version of the object it has", nil
	case e.object.mark.owner == ownerOf(p.forkID, e.key):
		return Conflict, "changed in the bucket since the last recorded push, perhaps by a push that a restored backup lacks", nil
	case !e.exists:
		return Conflict, "changed in the bucket, removed in the fork", nil
	case e.hasBaseObject():
		return Conflict, "changed in the bucket and in the fork", nil
	}
	return Conflict, "added in the bucket and in the fork", nil
}

func (e *entry) hasBaseObject() bool { return e.base.Mode&meta.ModeType == meta.ModeRegular }

// objectIsBase reports whether the object has the content from which the fork started.
func (e *entry) objectIsBase() bool {
	if e.base.Object != nil {
		return e.object.etag == e.base.Object.ETag
	}
	// A drive records no ETag for an empty object.
	return (e.hasBaseObject() || e.isFolderMarker()) && e.base.Size == 0 && e.object.size == 0
}

// objectHasFile reports whether the object already has the bytes of the fork's file.
func (p *pusher) objectHasFile(ctx context.Context, e *entry, isBase, isOurs bool) (bool, error) {
	if err := p.digestFile(ctx, e); err != nil || e.object.size != int64(e.size) {
		return false, err
	}
	switch {
	case isOurs:
		return e.object.mark.etag == e.digest.etag, nil
	case isBase && e.object.mark.etag != e.digest.etag:
		return e.object.etag == e.digest.etag, nil // replacing the object is allowed, so a download is not worthwhile
	}
	return p.bucket.hasContent(ctx, e.key, e.object, e.digest.etag)
}

// parentsOf yields the directories above a relative path, without the root.
func parentsOf(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for dir := path.Dir(name); dir != "." && yield(dir); {
			dir = path.Dir(dir)
		}
	}
}

// refuseClashes refuses the uploads that would put a key such as "a/b" beside "a", because no drive can show both.
// That happens if the fork has replaced a file with a directory, or the reverse, and the old objects are kept.
func refuseClashes(entries []*entry) {
	keptFiles, keptDirectories := map[string]bool{}, map[string]bool{}
	for _, e := range entries {
		if e.action == Keep {
			keptFiles[e.path] = true
			if dir, ok := strings.CutSuffix(e.path, bucket.FolderSuffix); ok {
				keptDirectories[dir] = true
			}
			for dir := range parentsOf(e.path) {
				keptDirectories[dir] = true
			}
		}
	}
	for _, e := range entries {
		clashes := keptDirectories[e.path]
		for dir := range parentsOf(e.path) {
			clashes = clashes || keptFiles[dir]
		}
		if clashes && e.action == Create {
			e.action, e.reason = Refuse, "the bucket would have a file and a directory of one name; add --delete"
		}
	}
}

// refuseLosses protects the objects without versions from which the fork still reads. For example, after
// `mv a b; echo new >a`, the bytes of b exist only in the object a, and replacing that object would destroy b.
func (p *pusher) refuseLosses(ctx context.Context) error {
	atRisk := map[string]*entry{}
	for _, e := range p.entriesWith(Replace, Delete) {
		if e.base.Object != nil && e.base.Object.Version == "" && e.objectIsBase() {
			atRisk[e.key] = e
		}
	}
	if len(atRisk) == 0 {
		return nil
	}
	var paths []meta.RawPath // without the filter, because a file that is not pushed must stay readable too
	for c, err := range (drivediff.Diff{Meta: p.Meta, To: p.snapshots.currentVersion()}).Changes(ctx) {
		if err != nil {
			return err
		}
		if c.New.Mode&meta.ModeType == meta.ModeRegular {
			paths = append(paths, meta.RawPath(c.Path[1:]))
		}
	}
	files, err := p.Meta.StatObjects(ctx, p.snapshots.currentVersion(), false, paths)
	for _, f := range files {
		for _, key := range f.Reads {
			if e := atRisk[key]; e != nil {
				e.action = Refuse
				e.reason = fmt.Sprintf("the bucket keeps no versions, and %q still reads from this object; replace that file with a copy, as in `cat FILE >copy && mv copy FILE`", "/"+f.Path)
			}
		}
	}
	return err
}
