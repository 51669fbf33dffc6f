package s3gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A multipart upload and each of its parts is an unnamed file of the bucket's root, which
// meta.XattrRetain keeps under one of these names:
//
//	upload/KEY NUL ID     empty; has the description of the future object
//	part/ID/NUMBER/INODE
const uploadNames = "upload/"

func uploadName(key, id string) string { return uploadNames + key + "\x00" + id }
func partNames(id string) string       { return "part/" + id + "/" }

// uploadIDFormat has the file's Btime, by which ids sort, and its inode number.
const uploadIDFormat = "%016x-%x"

type part struct {
	object
	number int
}

// keepRoot stops the deletes of other credentials from removing the directory that uploads belong to.
func (b *bucket) keepRoot() error {
	root, err := b.load(b.root)
	if err != nil || !root.Implied || b.client.Mode() != meta.ReadWrite {
		return err
	}
	return b.RemoveXattr(b.ctx, root.Ino, xattrRecord)
}

func (b *bucket) retain(ino meta.Ino, name string) error {
	return b.Do(b.ctx, &meta.SetXattr{Ino: ino, Name: meta.XattrRetain, Value: []byte(name)})
}

// eachRetained calls visit for the names from prefix+from on that have the prefix, which it
// removes, until visit returns false.
func (b *bucket) eachRetained(prefix, from string, visit func(name string, o object) bool) error {
	for from = prefix + from; !b.absent(); {
		page, err := pathfs.Call[*meta.SortedResult](b.ctx, b.Scope, &meta.ListSorted{Dir: b.root.Ino, Retained: true, From: from, Xattr: xattrRecord})
		if err != nil {
			return err
		}
		for _, e := range page.Entries {
			if name, ok := strings.CutPrefix(e.Name, prefix); !ok || !visit(name, objectOf(e.Attr, e.Xattr)) {
				return nil
			}
			from = e.Name + "\x00"
		}
		if page.EOF {
			break
		}
	}
	return nil
}

func (b *bucket) findUpload(key, id string) (object, error) {
	var created, ino uint64
	if _, err := fmt.Sscanf(id, uploadIDFormat, &created, &ino); err != nil || ino == 0 || b.absent() {
		return object{}, s3err.GetNoSuchUploadErr(id)
	}
	var name []byte
	attr, err := b.Stat(b.ctx, meta.Ino(ino))
	if err == nil {
		name, err = b.Xattr(b.ctx, attr, meta.XattrRetain)
	}
	if isMissing(err) || errs.Is(err, errs.Access) || err == nil && string(name) != uploadName(key, id) {
		err = s3err.GetNoSuchUploadErr(id)
	}
	if err != nil {
		return object{}, err
	}
	return b.load(attr)
}

// addPart stores a part. fill gets the upload's checksum algorithm.
func (b *bucket) addPart(key, id string, number int32, fill func(*fuseclient.File, types.ChecksumAlgorithm) (digest, error)) (o object, err error) {
	upload, err := b.findUpload(key, id)
	if err != nil {
		return o, err
	}
	draft, err := b.Scope.NewDraft(b.ctx, b.root.Ino, 0)
	if err != nil {
		return o, err
	}
	content, err := fill(draft.File, upload.Digest.Algorithm)
	if err != nil {
		return o, err
	}
	if o, err = b.describe(draft.Ino(), record{Digest: content}, nil); err != nil {
		return o, err
	}
	if err := b.retain(o.Ino, fmt.Sprintf("%s%d/%d", partNames(id), number, o.Ino)); err != nil {
		return o, err
	}
	if _, err := b.findUpload(key, id); err != nil { // it has ended meanwhile
		return o, errors.Join(err, b.RemoveXattr(b.ctx, o.Ino, meta.XattrRetain))
	}
	return o, nil
}

// parts lists the parts of an upload by number. Of those with the same number, the latest is first.
func (b *bucket) parts(id string) (list []part, _ error) {
	err := b.eachRetained(partNames(id), "", func(name string, o object) bool {
		if number, err := strconv.Atoi(path.Dir(name)); err == nil {
			list = append(list, part{o, number})
		}
		return true
	})
	slices.SortFunc(list, func(a, b part) int { return cmp.Or(cmp.Compare(a.number, b.number), cmp.Compare(b.Ctime, a.Ctime)) })
	return list, err
}

func (b *bucket) discard(parts []part) error {
	var group errgroup.Group
	group.SetLimit(parallelDeletes)
	for _, p := range parts {
		group.Go(func() error { return b.RemoveXattr(b.ctx, p.Ino, meta.XattrRetain) })
	}
	return group.Wait()
}

// endUpload deletes an upload and then its parts, even if the client leaves.
func (b *bucket) endUpload(upload object, id string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(b.ctx), stallTimeout)
	defer cancel()
	b = new(*b)
	b.ctx = ctx
	if err := b.RemoveXattr(b.ctx, upload.Ino, meta.XattrRetain); err != nil {
		return err
	}
	parts, err := b.parts(id)
	return errors.Join(err, b.discard(parts)) // also those of an incomplete list
}

// join clones parts into a file. Shared blocks count twice against the quota, so if that runs
// out, it gives up the parts that it has finished.
func (b *bucket) join(ino meta.Ino, parts []part) error {
	op, kept := meta.Clone{Ino: ino}, 0
	for i, p := range parts {
		op.Source, op.SourceOff, op.Len = p.Ino, 0, p.Size
		err := b.clone(&op)
		if errs.Is(err, errs.Quota) && kept < i {
			if err = b.discard(parts[kept:i]); err == nil {
				err = b.clone(&op)
			}
			kept = i
		}
		if isMissing(err) {
			return s3err.GetAPIError(s3err.ErrNoSuchUpload)
		} else if err != nil {
			return err
		}
	}
	return nil
}
