package s3gateway

import (
	"context"
	"strings"

	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Every user of a mount may change what S3 creates. Tokens limit access to a drive, and S3 has no user ids.
const fileMode, dirMode = 0o666, 0o777

// commitAttempts bounds how often a put creates directories that concurrent deletes remove.
const commitAttempts = 16

// destination is a key that is about to be written.
type destination struct {
	*bucket
	names    []string
	chain    []meta.Attr // as returned by descend
	existing direct.Existing
	etag     string        // of If-Match
	creator  *direct.Scope // has the owner of the last inode in chain
}

// destination refuses a write that would fail, before its body is read.
func (r *request) destination(key string) (d *destination, err error) {
	if len(key) > maxKey {
		return nil, s3err.GetKeyTooLongErr(int64(len(key)), maxKey)
	}
	d = &destination{bucket: r.bucket, existing: r.in.Header.Get("If-None-Match") == "", etag: r.in.Header.Get("If-Match")}
	if d.names, err = splitKey(key); err != nil {
		return nil, err
	}
	if d.etag != "" {
		if _, err := d.matching(key, d.etag); err != nil {
			return nil, err
		}
	}
	d.chain, err = d.descend(d.names)
	last := d.chain[len(d.chain)-1]
	switch {
	case errs.Is(err, errs.NotExist):
	case err != nil:
		return nil, err
	case last.IsDir() && !isDirKey(key):
		if _, err := d.emptyTree(d.chain[len(d.names)-1].Ino, d.names[len(d.names)-1], last); err != nil {
			return nil, err
		}
	case d.existing == direct.Exclusive:
		return nil, errs.E("", errs.Exist, "", nil)
	case d.client.Mode() == meta.AppendOnly && !last.IsDir():
		return nil, denied("Append-only credentials cannot replace an object.")
	}
	d.creator = direct.New(d.client, meta.Cred{UID: last.UID, GID: last.GID})
	r.cleanup = append(r.cleanup, d.creator.Release)
	return d, nil
}

// newDraft creates an unnamed file, with the permissions of the one that it will replace.
func (d *destination) newDraft() (*direct.Draft, error) {
	mode := uint32(fileMode)
	if last := d.chain[len(d.chain)-1]; last.IsRegular() {
		mode = last.Mode & 0o777
	}
	draft, err := d.creator.NewDraft(d.ctx, d.chain[min(len(d.chain), len(d.names))-1].Ino, mode)
	if isMissing(err) {
		return d.creator.NewDraft(d.ctx, d.root.Ino, mode)
	}
	return draft, err
}

// commit gives a complete draft its description, and then its name.
func (d *destination) commit(draft *direct.Draft, rec record, metadata map[string]string) (object, error) {
	o, err := d.describe(draft.Ino(), rec, metadata)
	if err != nil {
		return o, err
	}
	if d.etag != "" {
		return o, d.replaceMatching(draft)
	}
	return o, d.inParent(func(dir meta.Ino, name string) error {
		if len(d.chain) > len(d.names) && d.chain[len(d.names)].IsDir() {
			if err := d.freeName(dir, name); err != nil {
				return err
			}
		}
		if d.existing == direct.Replace && d.client.Mode() == meta.ReadWrite {
			if err := draft.KeepAccess(d.ctx, dir, name, direct.KeepOwnerAndMode); err != nil {
				return err
			}
		}
		_, err := draft.Commit(d.ctx, dir, name, d.existing)
		return err
	})
}

// replaceMatching commits under If-Match. The first check spares mounts the events of a temporary name.
func (d *destination) replaceMatching(draft *direct.Draft) error {
	key := strings.Join(d.names, "/")
	first, err := d.matching(key, d.etag)
	if err != nil {
		return err
	} else if d.existing == direct.Exclusive {
		return errs.E("", errs.Exist, "", nil)
	}
	if err := draft.KeepAccess(d.ctx, first.dir, first.name, direct.KeepOwnerAndMode); err != nil {
		return err
	}
	if err := draft.Sync(d.ctx); err != nil {
		return err
	}
	return draft.Stage(d.ctx, first.dir, func(temp string) error {
		return d.ifMatch(key, d.etag, func(m match) meta.Op {
			return &meta.Rename{OldParent: first.dir, OldName: temp, NewParent: m.dir, NewName: m.name, If: meta.IfUnchanged(m.file)}
		})
	})
}

// inParent creates the directories above the key, and calls add with the last.
func (d *destination) inParent(add func(dir meta.Ino, name string) error) error {
	last := len(d.names) - 1
	for range commitAttempts {
		dir, err := d.root, error(nil)
		for i := 0; i < last && err == nil; i++ {
			dir, err = d.impliedDir(dir.Ino, d.names[i])
		}
		if err == nil {
			err = add(dir.Ino, d.names[last])
		}
		if !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Stale) {
			return err
		}
	}
	return s3err.GetAPIError(s3err.ErrSlowDown)
}

func (d *destination) impliedDir(parent meta.Ino, name string) (meta.Attr, error) {
	dir, err := d.Lookup(d.ctx, parent, name)
	if !errs.Is(err, errs.NotExist) {
		return dir, err
	}
	dir, err = d.creator.Make(d.ctx, meta.Make{Parent: parent, Name: name, Mode: meta.ModeDir | dirMode})
	if errs.Is(err, errs.Exist) {
		return d.Lookup(d.ctx, parent, name)
	}
	if err == nil && d.client.Mode() == meta.ReadWrite {
		_, err = d.describe(dir.Ino, record{Implied: true}, nil)
	}
	return dir, err
}

// putDir creates the directory of a key that ends with a slash, or replaces its description.
func (d *destination) putDir(headers, metadata map[string]string) (o object, _ error) {
	err := d.inParent(func(parent meta.Ino, name string) error {
		dir, err := d.creator.Make(d.ctx, meta.Make{Parent: parent, Name: name, Mode: meta.ModeDir | dirMode})
		if errs.Is(err, errs.Exist) && d.existing == direct.Replace {
			dir, err = d.creator.EnsureDir(d.ctx, parent, name, dirMode)
		}
		o = objectOf(dir, nil)
		if err != nil || d.client.Mode() == meta.AppendOnly && len(metadata) == 0 {
			return err
		}
		old, _, err := d.metadata(o)
		for name := range old {
			if err == nil {
				err = d.removeXattr(dir.Ino, userXattrs+name)
			}
		}
		if err == nil {
			o, err = d.describe(dir.Ino, record{Marker: true, Headers: headers}, metadata)
		}
		return err
	})
	return o, err
}

// removeXattr succeeds if the attribute or the inode is already gone.
func (b *bucket) removeXattr(ino meta.Ino, name string) error {
	err := b.Do(b.ctx, &meta.RemoveXattr{Ino: ino, Name: name})
	if isMissing(err) || errs.Is(err, errs.NoAttr) {
		return nil
	}
	return err
}

var errDirContent = invalid("A key that ends with a slash is a directory, and cannot have content.")

// store writes an object. fill writes its size bytes; for a directory, the file is nil.
func (r *request) store(key string, size int64, headers, metadata map[string]string, fill func(*fuseclient.File) (digest, error)) (o object, err error) {
	d, err := r.destination(key)
	if err != nil {
		return o, err
	}
	if isDirKey(key) {
		if size != 0 {
			return o, errDirContent
		}
		if _, err := fill(nil); err != nil {
			return o, err
		}
		return d.putDir(headers, metadata)
	}
	draft, err := d.newDraft()
	if err != nil {
		return o, err
	}
	content, err := fill(draft.File)
	if err != nil {
		return o, err
	}
	return d.commit(draft, record{Digest: content, Headers: headers}, metadata)
}

func (r *request) PutObject(_ context.Context, in s3response.PutObjectInput) (s3response.PutObjectOutput, error) {
	o, err := r.store(*in.Key, *in.ContentLength, r.headers(), r.withQueryMetadata(in.Metadata), func(f *fuseclient.File) (digest, error) {
		return r.receive(f, in.Body, *in.ContentLength, in.ChecksumAlgorithm)
	})
	if err != nil {
		return s3response.PutObjectOutput{}, err
	}
	o.Digest.setChecksumHeaders(r.out.Header())
	return s3response.PutObjectOutput{ETag: o.etag()}, nil
}
