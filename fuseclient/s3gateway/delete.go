package s3gateway

import (
	"context"
	"encoding/xml"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/gofiber/fiber/v3"
	"github.com/versity/versitygw/s3api/controllers"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	maxBulkDelete = 1000
	// parallelDeletes lets the removals of one request share commits.
	parallelDeletes = 32
)

func (r *request) DeleteObject(_ context.Context, in *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	return &s3.DeleteObjectOutput{}, r.bucket.remove(*in.Key)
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
		if !isCurrent(aws.ToString(o.VersionId)) || o.ETag != nil || o.Size != nil || o.LastModifiedTime != nil {
			failures[i] = unsupported("A version or condition of a delete")
			continue
		}
		group.Go(func() error {
			failures[i] = r.s3Error(r.bucket.remove(aws.ToString(o.Key)))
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

// remove deletes an object, if it exists.
func (b *bucket) remove(key string) error {
	names, err := splitKey(key)
	if err != nil {
		return err
	}
	chain, err := b.descend(names)
	last := len(names) - 1
	switch found := chain[len(chain)-1]; {
	case err != nil:
	case found.IsDir() && isDirKey(key):
		if _, err = b.describe(found.Ino, record{Implied: true}, nil); err == nil {
			err = b.prune(chain, names)
		}
	case found.IsRegular() && !isDirKey(key):
		if err = b.Do(b.ctx, &meta.Unlink{Parent: chain[last].Ino, Name: names[last]}); err == nil {
			err = b.prune(chain, names[:last])
		}
	}
	if isMissing(err) || errs.Is(err, errs.NotEmpty) || errs.Is(err, errs.Busy) {
		return nil
	}
	return err
}

// prune removes the implied directories at the end of a path that are empty. The servers refuse
// with errs.Busy if one is mounted or has a quota.
func (b *bucket) prune(chain []meta.Attr, names []string) error {
	for i, name := range slices.Backward(names) {
		dir, err := b.Lookup(b.ctx, chain[i].Ino, name)
		if err != nil || dir.Size > 0 {
			return err
		}
		if o, err := b.load(dir); err != nil || !o.Implied {
			return err
		}
		if err := b.Do(b.ctx, &meta.Rmdir{Parent: chain[i].Ino, Name: name}); err != nil {
			return err
		}
	}
	return nil
}
