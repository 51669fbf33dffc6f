package s3gateway

import (
	"context"
	"encoding/xml"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/s3api/controllers"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
)

// parallelDeletes lets the removals of one request share commits.
const parallelDeletes = 32

func (r *request) DeleteObject(_ context.Context, in *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	return &s3.DeleteObjectOutput{}, r.bucket.remove(*in.Key, r.in.Header.Get("If-Match"))
}

// deleteObjects accepts an empty list of keys, which the library refuses.
func deleteObjects(library controller, c fiber.Ctx) (*controllers.Response, error) {
	var list struct{ Object []struct{} }
	if xml.Unmarshal(c.BodyRaw(), &list) != nil {
		return nil, s3err.GetAPIError(s3err.ErrMalformedXML)
	}
	if len(list.Object) == 0 {
		return &controllers.Response{Data: s3response.DeleteResult{}}, nil
	}
	return library.DeleteObjects(c)
}

// StoresDotSegmentKeys leaves such keys to splitKey, so that the other keys of a list are still deleted.
func (*request) StoresDotSegmentKeys() bool { return true }

func (r *request) DeleteObjects(_ context.Context, in *s3.DeleteObjectsInput) (out s3response.DeleteResult, _ error) {
	list := in.Delete.Objects
	failures := make([]error, len(list))
	var group errgroup.Group
	group.SetLimit(parallelDeletes)
	for i, o := range list {
		if !isCurrent(aws.ToString(o.VersionId)) || o.Size != nil || o.LastModifiedTime != nil {
			failures[i] = unsupported("A version, size or time in a delete")
			continue
		}
		group.Go(func() error {
			failures[i] = r.s3Error(r.bucket.remove(aws.ToString(o.Key), aws.ToString(o.ETag)))
			return r.ctx.Err()
		})
	}
	err := group.Wait()
	for i, o := range list {
		if failures[i] != nil {
			out.Error = append(out.Error, s3err.ObjectDeleteError(o.Key, o.VersionId, failures[i]))
		} else {
			out.Deleted = append(out.Deleted, types.DeletedObject{Key: o.Key, VersionId: o.VersionId})
		}
	}
	return out, err
}

// remove deletes an object, if it exists. With an ETag, it must exist and match.
func (b *bucket) remove(key, etag string) error {
	names, err := splitKey(key)
	if err != nil {
		return err
	}
	chain, err := b.descend(names)
	last := len(names) - 1
	switch found := chain.Last(); {
	case etag != "":
		unlink := func(m pathfs.Match, again pathfs.Rematch) error { return b.RemoveIf(b.ctx, m, again) }
		if err := b.ifMatch(key, etag, unlink); err != nil {
			return err
		}
		if err == nil {
			err = b.prune(chain, names[:last])
		}
	case err != nil:
	case found.IsDir() && isDirKey(key):
		if _, err = b.describe(found.Ino, record{Implied: true}, nil); err == nil {
			err = b.prune(chain, names)
		}
	case (found.IsRegular() || pathfs.IsLink(found)) && !isDirKey(key):
		if err = b.Unlink(b.ctx, pathfs.Place{Dir: chain[last], Name: names[last]}); err == nil {
			err = b.prune(chain, names[:last])
		}
	}
	if isMissing(err) || errs.Is(err, errs.NotEmpty) || errs.Is(err, errs.Busy) {
		return nil
	}
	return err
}
