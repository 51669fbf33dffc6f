package push

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"mime"
	"net/http"
	"path"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
)

const (
	parallelParts = 8         // of one file
	maxBuffered   = 256 << 20 // bytes of all parts that are being sent
)

// errConditionFailed means that an object is no longer as the request expected.
var errConditionFailed = errors.New("the object keeps changing")

// writer changes the objects of a user's bucket, always under a condition.
type writer struct {
	client         minio.Core
	bucket, prefix string
	buffers        *semaphore.Weighted
	progress       *Progress
	warnings       []string
	// ignoresDeleteConditions is set by checkConditions.
	ignoresDeleteConditions bool
}

func newWriter(location string, progress *Progress) (*writer, error) {
	client, err := s3.NewClientWith(0, func(next http.RoundTripper) http.RoundTripper { return conditionalDeletes{next} })
	w := &writer{client: minio.Core{Client: client}, buffers: semaphore.NewWeighted(maxBuffered), progress: progress}
	w.bucket, w.prefix = bucket.Split(location)
	return w, err
}

// object is the current version of a key.
type object struct {
	etag string
	size int64
	mark mark
	// The settings below pass to the object that replaces this one.
	contentType, contentEncoding, cacheControl, storageClass, kmsKey string
}

// stat returns nil if the bucket has no such object.
func (w *writer) stat(ctx context.Context, key string) (*object, error) {
	info, err := w.client.StatObject(ctx, w.bucket, key, minio.StatObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, nil
	} else if err != nil {
		return nil, w.explain(err)
	}
	return &object{
		etag: info.ETag, size: info.Size, mark: parseMark(info.Metadata.Get(markHeader)),
		contentType: info.ContentType, contentEncoding: info.Metadata.Get("Content-Encoding"), cacheControl: info.Metadata.Get("Cache-Control"),
		storageClass: info.Metadata.Get("X-Amz-Storage-Class"), kmsKey: info.Metadata.Get(encrypt.SseKmsKeyID),
	}, nil
}

// listsKeysBelow reports whether the listing of a key's parent directory shows the key as a directory.
func (w *writer) listsKeysBelow(ctx context.Context, key string) (bool, error) {
	for found := range w.client.ListObjectsIter(ctx, w.bucket, minio.ListObjectsOptions{Prefix: key}) {
		if found.Err != nil || found.Key == key+"/" {
			return found.Err == nil, w.explain(found.Err)
		}
	}
	return false, ctx.Err()
}

// hasContent reports whether an object's content has the digest etag. A different ETag proves
// nothing, because it also depends on the sizes of the parts and on encryption. The object is then downloaded.
func (w *writer) hasContent(ctx context.Context, key string, o *object, etag string) (bool, error) {
	if o.etag == etag {
		return true, nil
	}
	var options minio.GetObjectOptions
	if err := options.SetMatchETag(o.etag); err != nil {
		return false, err
	}
	body, _, _, err := w.client.GetObject(ctx, w.bucket, key, options)
	if isConditionFailure(err) || minio.ToErrorResponse(err).Code == "InvalidObjectState" { // changed meanwhile, or archived
		return false, nil
	} else if err != nil {
		return false, w.explain(err)
	}
	defer body.Close()
	d, err := digestOf(body, o.size, &w.progress.BytesRead)
	return err == nil && d.etag == etag, w.explain(err)
}

// conditionOn returns the options of a write that succeeds only if the key has the object old, or for nil no object.
func conditionOn(old *object) (options minio.PutObjectOptions) {
	if old == nil {
		options.SetMatchETagExcept("*")
	} else {
		options.SetMatchETag(old.etag)
	}
	return options
}

// describe sets what a new object has besides its content.
func describe(options *minio.PutObjectOptions, key string, old *object, m mark) (err error) {
	options.UserMetadata, options.ContentType = map[string]string{markHeader: m.String()}, mime.TypeByExtension(path.Ext(key))
	if old != nil {
		options.ContentType, options.CacheControl, options.StorageClass = old.contentType, old.cacheControl, old.storageClass
		options.ContentEncoding = old.contentEncoding
		if old.kmsKey != "" {
			options.ServerSideEncryption, err = encrypt.NewSSEKMS(old.kmsKey, nil)
		}
	}
	return err
}

// upload replaces the object old, or for nil creates an object.
func (w *writer) upload(ctx context.Context, key string, old *object, c content) error {
	if len(c.digest.parts) > 1 {
		return w.uploadInParts(ctx, key, old, c)
	}
	options := conditionOn(old)
	if err := describe(&options, key, old, c.mark); err != nil {
		return err
	}
	return w.sendPart(ctx, c, 0, func(data *bytes.Reader, md5 string) error {
		_, err := w.client.PutObject(ctx, w.bucket, key, data, data.Size(), md5, "", options)
		return err
	})
}

func (w *writer) uploadInParts(ctx context.Context, key string, old *object, c content) error {
	var options minio.PutObjectOptions
	if err := describe(&options, key, old, c.mark); err != nil {
		return err
	}
	return w.multipart(ctx, key, options, conditionOn(old), func(id string) ([]minio.CompletePart, error) {
		parts := make([]minio.CompletePart, len(c.digest.parts))
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(parallelParts)
		for i := range parts {
			group.Go(func() error {
				return w.sendPart(ctx, c, i, func(data *bytes.Reader, md5 string) error {
					part, err := w.client.PutObjectPart(ctx, w.bucket, key, id, i+1, data, data.Size(), minio.PutObjectPartOptions{Md5Base64: md5})
					parts[i] = minio.CompletePart{PartNumber: i + 1, ETag: part.ETag}
					return err
				})
			})
		}
		return parts, group.Wait()
	})
}

// multipart runs an upload in parts, and aborts it after a failure. S3 takes the condition with the last request.
func (w *writer) multipart(ctx context.Context, key string, options, condition minio.PutObjectOptions, sendParts func(id string) ([]minio.CompletePart, error)) error {
	id, err := w.client.NewMultipartUpload(ctx, w.bucket, key, options)
	if err != nil {
		return w.explain(err)
	}
	parts, err := sendParts(id)
	if err == nil {
		_, err = w.client.CompleteMultipartUpload(ctx, w.bucket, key, id, parts, condition)
		err = w.explain(err)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
		defer cancel()
		_ = w.client.AbortMultipartUpload(ctx, w.bucket, key, id) // the first error is the cause
	}
	return err
}

// sendPart reads one part into memory, so that the client can repeat the request that send makes.
func (w *writer) sendPart(ctx context.Context, c content, index int, send func(data *bytes.Reader, md5 string) error) error {
	offset := int64(index) * partSize(c.size)
	size := min(partSize(c.size), c.size-offset)
	if err := w.buffers.Acquire(ctx, min(size, maxBuffered)); err != nil {
		return err
	}
	defer w.buffers.Release(min(size, maxBuffered))
	r, err := c.open(ctx, offset, size)
	if err != nil {
		return err
	}
	defer r.Close()
	data := make([]byte, size)
	if _, err := io.ReadFull(r, data); err != nil {
		return err
	}
	if err := send(bytes.NewReader(data), base64.StdEncoding.EncodeToString(c.digest.parts[index])); err != nil {
		return w.explain(err)
	}
	w.progress.BytesStored.Add(size)
	return nil
}

// delete deletes the object that has this ETag. A bucket with versions keeps the object behind a delete marker.
func (w *writer) delete(ctx context.Context, key, etag string) error {
	if w.ignoresDeleteConditions { // shorten the time in which a change would go unnoticed
		if o, err := w.stat(ctx, key); err != nil || o == nil || o.etag != etag {
			return cmp.Or(err, errConditionFailed)
		}
	}
	return w.explain(w.client.RemoveObject(context.WithValue(ctx, deleteETagKey{}, etag), w.bucket, key, minio.RemoveObjectOptions{}))
}

type deleteETagKey struct{}

// conditionalDeletes adds If-Match to a DELETE whose context has an ETag, because minio-go has no option for that header.
type conditionalDeletes struct{ next http.RoundTripper }

func (t conditionalDeletes) RoundTrip(r *http.Request) (*http.Response, error) {
	if etag, ok := r.Context().Value(deleteETagKey{}).(string); ok && r.Method == http.MethodDelete {
		r = r.Clone(r.Context())
		r.Header.Set("If-Match", `"`+etag+`"`)
	}
	return t.next.RoundTrip(r)
}

// isConditionFailure reports whether a request has failed because of another write. NoSuchKey answers an If-Match for
// a deleted object, and NoSuchUpload a repeated request to complete an upload.
func isConditionFailure(err error) bool {
	code := minio.ToErrorResponse(err).Code
	return code == minio.PreconditionFailed || code == "ConditionalRequestConflict" || code == minio.NoSuchKey || code == minio.NoSuchUpload
}

// explain translates an error of the client.
func (w *writer) explain(err error) error {
	switch response := minio.ToErrorResponse(err); {
	case err == nil:
		return nil
	case isConditionFailure(err):
		return errConditionFailed
	case response.StatusCode == http.StatusForbidden:
		return errs.E("", errs.Refused, "bucket "+w.bucket, err).
			WithHint("a push needs credentials with s3:ListBucket, s3:GetObject and s3:PutObject, and for --delete s3:DeleteObject")
	case response.StatusCode == http.StatusNotImplemented:
		return errs.E("", errs.Unsupported, "the store of bucket "+w.bucket+" does not support conditional writes", err).WithHint(copyYourselfHint)
	case response.StatusCode/100 == 4:
		return errs.E("", errs.Other, "bucket "+w.bucket, err)
	}
	return errs.E("", errs.Unavailable, "bucket "+w.bucket, err).WithHint("repeat the command to continue")
}
