package s3gateway

import (
	"context"
	"strings"

	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// commitAttempts bounds how often a put creates directories that concurrent deletes remove.
const commitAttempts = 16

// destination is a key that is about to be written.
type destination struct {
	*bucket
	names    []string
	chain    pathfs.Chain // as returned by descend
	existing pathfs.Existing
	etag     string // of If-Match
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
	last := d.chain.Last()
	switch {
	case errs.Is(err, errs.NotExist):
	case err != nil:
		return nil, err
	case last.IsDir() && !isDirKey(key):
		if _, err := d.emptyTree(d.chain[len(d.names)-1].Ino, d.names[len(d.names)-1], last); err != nil {
			return nil, err
		}
	case d.existing == pathfs.Exclusive:
		return nil, errs.E("", errs.Exist, "", nil)
	case d.client.Mode() == meta.AppendOnly && !last.IsDir():
		return nil, denied("Append-only credentials cannot replace an object.")
	}
	return d, nil
}

// newDraft creates an unnamed file, with the permissions of the one that it will replace.
func (d *destination) newDraft() (*pathfs.Draft, error) {
	dir := d.chain[min(len(d.chain), len(d.names))-1]
	draft, err := d.NewDraft(d.ctx, dir, d.chain.Last())
	if isMissing(err) { // a delete has removed the directory, whose owner the file still gets
		dir.Ino = d.root.Ino
		return d.NewDraft(d.ctx, dir, d.chain.Last())
	}
	return draft, err
}

// commit gives a complete draft its description, and then its name.
func (d *destination) commit(draft *pathfs.Draft, rec record, metadata map[string]string) (object, error) {
	o, err := d.describe(draft.Ino(), rec, metadata)
	if err != nil {
		return o, err
	}
	if d.etag != "" {
		return o, d.replaceMatching(draft)
	}
	return o, d.inParent(func(p pathfs.Place) error {
		if len(d.chain) > len(d.names) && d.chain[len(d.names)].IsDir() {
			if err := d.freeName(p.Dir.Ino, p.Name); err != nil {
				return err
			}
		}
		_, err := d.Commit(d.ctx, draft, p, d.existing)
		return err
	})
}

// replaceMatching commits under If-Match.
func (d *destination) replaceMatching(draft *pathfs.Draft) error {
	return d.ifMatch(strings.Join(d.names, "/"), d.etag, func(m pathfs.Match, again pathfs.Rematch) error {
		if d.existing == pathfs.Exclusive {
			return errs.E("", errs.Exist, "", nil)
		}
		_, err := d.CommitIf(d.ctx, draft, m, again)
		return err
	})
}

// inParent creates the directories above the key, and calls add with the key's place in the last.
func (d *destination) inParent(add func(pathfs.Place) error) error {
	last := len(d.names) - 1
	for range commitAttempts {
		dir, err := d.MakeDirs(d.ctx, d.root, d.names[:last])
		if err == nil {
			err = add(pathfs.Place{Dir: dir, Name: d.names[last]})
		}
		if !pathfs.IsGone(err) {
			return err
		}
	}
	return s3err.GetAPIError(s3err.ErrSlowDown)
}

// makeImplied creates a parent directory of a key, and marks it to be removed with its last object.
func (b *bucket) makeImplied(ctx context.Context, p pathfs.Place) (meta.Attr, error) {
	dir, err := b.Mkdir(ctx, p, pathfs.ModeIn(p.Dir, dirMode))
	if err == nil && b.client.Mode() == meta.ReadWrite {
		_, err = b.describe(dir.Ino, record{Implied: true}, nil)
	}
	return dir, err
}

// putDir creates the directory of a key that ends with a slash, or replaces its description.
func (d *destination) putDir(headers, metadata map[string]string) (o object, _ error) {
	err := d.inParent(func(p pathfs.Place) error {
		dir, err := d.Mkdir(d.ctx, p, pathfs.ModeIn(p.Dir, dirMode))
		if errs.Is(err, errs.Exist) && d.existing == pathfs.Replace {
			dir, err = d.EnsureDir(d.ctx, p, pathfs.ModeIn(p.Dir, dirMode))
		}
		o = objectOf(dir, nil)
		if err != nil || d.client.Mode() == meta.AppendOnly && len(metadata) == 0 {
			return err
		}
		old, _, err := d.metadata(o)
		for name := range old {
			if err == nil {
				err = d.RemoveXattr(d.ctx, dir.Ino, pathfs.UserXattrPrefix+name)
			}
		}
		if err == nil {
			o, err = d.describe(dir.Ino, record{Marker: true, Headers: headers}, metadata)
		}
		return err
	})
	return o, err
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
