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

const (
	maxBulkDelete = 1000
	// parallelDeletes lets the removals of one request share commits.
	parallelDeletes = 32
)

func (r *request) DeleteObject(_ context.Context, in *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	return &s3.DeleteObjectOutput{}, r.bucket.remove(*in.Key, r.in.Header.Get("If-Match"))
}

// deleteObjects adds the quiet mode to the library's controller.
func deleteObjects(library controller, c fiber.Ctx) (*controllers.Response, error) {
	var options struct{ Quiet bool }
	if xml.Unmarshal(c.BodyRaw(), &options) != nil {
		return nil, s3err.GetAPIError(s3err.ErrMalformedXML)
	}
	res, err := library.DeleteObjects(c)
	if result, ok := res.Data.(s3response.DeleteResult); ok && options.Quiet {
		res.Data = s3response.DeleteResult{Error: result.Error}
	}
	return res, err
}

func (r *request) DeleteObjects(_ context.Context, in *s3.DeleteObjectsInput) (out s3response.DeleteResult, _ error) {
	list := in.Delete.Objects
	if len(list) > maxBulkDelete {
		return out, s3err.GetAPIError(s3err.ErrMalformedXML)
	}
	failures := make([]error, len(list))
	var group errgroup.Group
	group.SetLimit(parallelDeletes)
	for i, o := range list {
		if !isCurrent(aws.ToString(o.VersionId)) || o.Size != nil || o.LastModifiedTime != nil {
			failures[i] = unsupported("A version, size or time in a delete")
			continue
		}
		etag := aws.ToString(o.ETag)
		if o.ETag != nil && etag == "" { // it matches nothing, but is a condition
			etag = `""`
		}
		group.Go(func() error {
			failures[i] = r.s3Error(r.bucket.remove(aws.ToString(o.Key), etag))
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
