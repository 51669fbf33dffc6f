package push

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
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

// writer changes the objects of a user's bucket, each only if it is as expected.
type writer struct {
	client         minio.Core
	bucket, prefix string
	buffers        *semaphore.Weighted
	progress       *Progress
	warnings       []string
	// ignoresDeleteConditions is set by checkConditions.
	ignoresDeleteConditions bool
	unconditional           bool // see Job
}

func newWriter(service s3.Service, location string, progress *Progress) (*writer, error) {
	client, err := service.Client(0, func(next http.RoundTripper) http.RoundTripper { return conditionalDeletes{next} })
	w := &writer{client: minio.Core{Client: client}, buffers: semaphore.NewWeighted(maxBuffered), progress: progress}
	w.bucket, w.prefix = bucket.Split(location)
	return w, err
}

// object is a version of a key.
type object struct {
	etag, version string
	askedVersion  string // empty for the current version, which needs fewer permissions
	size          int64
	mark          mark
	headers       http.Header
}

// stat returns the current version, or nil if the bucket has no such object.
func (w *writer) stat(ctx context.Context, key string) (*object, error) {
	o, err := w.statVersion(ctx, key, "")
	if o == nil || !strings.HasSuffix(key, "/") {
		return o, err
	}
	// SeaweedFS answers for every directory, so only a listing shows whether there is a folder marker.
	for found := range w.client.ListObjectsIter(ctx, w.bucket, minio.ListObjectsOptions{Prefix: key}) {
		if found.Err != nil || found.Key == key {
			return o, w.explain(found.Err)
		}
	}
	return nil, ctx.Err()
}

func (w *writer) statVersion(ctx context.Context, key, version string) (*object, error) {
	options := minio.StatObjectOptions{VersionID: version}
	info, err := w.client.StatObject(ctx, w.bucket, key, options)
	if err == nil && (info.Size < 0 || strings.HasPrefix(info.ETag, "W/")) { // the reply describes the expanded form of a compressed object
		options.Set("Accept-Encoding", "gzip")
		info, err = w.client.StatObject(ctx, w.bucket, key, options)
	}
	if code := minio.ToErrorResponse(err).Code; code == minio.NoSuchKey || code == minio.NoSuchVersion {
		return nil, nil
	} else if err != nil {
		return nil, w.explain(err)
	}
	return &object{etag: info.ETag, version: info.VersionID, askedVersion: version, size: info.Size, mark: parseMark(info.Metadata.Get(markHeader)), headers: info.Headers}, nil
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
	if stored := o.headers.Get("Content-Encoding"); stored != "" {
		options.Set("Accept-Encoding", stored)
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

// expect stands in for a condition that the store lacks. It only shortens the time in which a change would go unnoticed.
func (w *writer) expect(ctx context.Context, key string, old *object) error {
	now, err := w.stat(ctx, key)
	if err == nil && ((now == nil) != (old == nil) || now != nil && now.etag != old.etag) {
		return errConditionFailed
	}
	return err
}

// guard returns the options of the request that replaces the object old. Call it just before that request.
func (w *writer) guard(ctx context.Context, key string, old *object) (minio.PutObjectOptions, error) {
	if w.unconditional {
		return minio.PutObjectOptions{}, w.expect(ctx, key, old)
	}
	return conditionOn(old), nil
}

// upload replaces the object old, or for nil creates an object.
func (w *writer) upload(ctx context.Context, key string, old *object, c content) (stored minio.UploadInfo, err error) {
	if len(c.digest.parts) > 1 {
		return w.uploadInParts(ctx, key, old, c)
	}
	err = w.sendPart(ctx, c, 0, func(data *bytes.Reader, md5 string) error {
		options, err := w.guard(ctx, key, old)
		if err != nil {
			return err
		}
		options.ServerSideEncryption = rawHeaders(c.headers)
		stored, err = w.client.PutObject(ctx, w.bucket, key, data, data.Size(), md5, "", options)
		return w.explain(err)
	})
	return stored, err
}

func (w *writer) uploadInParts(ctx context.Context, key string, old *object, c content) (minio.UploadInfo, error) {
	return w.multipart(ctx, key, c.headers, old, func(id string) ([]minio.CompletePart, error) {
		parts := make([]minio.CompletePart, len(c.digest.parts))
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(parallelParts)
		for i := range parts {
			group.Go(func() error {
				return w.sendPart(ctx, c, i, func(data *bytes.Reader, md5 string) error {
					part, err := w.client.PutObjectPart(ctx, w.bucket, key, id, i+1, data, data.Size(), minio.PutObjectPartOptions{Md5Base64: md5})
					parts[i] = minio.CompletePart{PartNumber: i + 1, ETag: part.ETag}
					return w.explain(err)
				})
			})
		}
		return parts, group.Wait()
	})
}

// multipart runs an upload in parts, and aborts it after a failure. S3 takes the condition with the last request.
func (w *writer) multipart(ctx context.Context, key string, headers http.Header, old *object, sendParts func(id string) ([]minio.CompletePart, error)) (stored minio.UploadInfo, _ error) {
	id, err := w.client.NewMultipartUpload(ctx, w.bucket, key, minio.PutObjectOptions{ServerSideEncryption: rawHeaders(headers)})
	if err != nil {
		return stored, w.explain(err)
	}
	var condition minio.PutObjectOptions
	parts, err := sendParts(id)
	if err == nil {
		condition, err = w.guard(ctx, key, old)
	}
	if err == nil {
		stored, err = w.client.CompleteMultipartUpload(ctx, w.bucket, key, id, parts, condition)
		err = w.explain(err)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
		defer cancel()
		_ = w.client.AbortMultipartUpload(ctx, w.bucket, key, id) // the first error is the cause
	}
	return stored, err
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
		return err
	}
	w.progress.BytesStored.Add(size)
	return nil
}

// delete deletes the object that has this ETag. A bucket with versions keeps the object behind a delete marker.
func (w *writer) delete(ctx context.Context, key, etag string) error {
	// A folder marker has no data to lose, and SeaweedFS matches no condition on it.
	if !w.ignoresDeleteConditions && !w.unconditional && !strings.HasSuffix(key, "/") {
		ctx = context.WithValue(ctx, deleteETagKey{}, etag)
	} else if err := w.expect(ctx, key, &object{etag: etag}); err != nil {
		return err
	}
	return w.explain(w.client.RemoveObject(ctx, w.bucket, key, minio.RemoveObjectOptions{}))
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
			WithHint("a push needs credentials with s3:ListBucket, s3:GetObject and s3:PutObject, for tags s3:PutObjectTagging, and for --delete s3:DeleteObject; " +
				"--profile selects other credentials, and --sse satisfies a policy that demands encryption")
	case response.StatusCode == http.StatusNotImplemented:
		return errs.E("", errs.Unsupported, "the store of bucket "+w.bucket+" does not support a header of the request, such as its condition", err).WithHint(unconditionalHint)
	case response.StatusCode/100 == 4:
		return errs.E("", errs.Other, "bucket "+w.bucket, err)
	}
	return errs.E("", errs.Unavailable, "bucket "+w.bucket, err).WithHint("repeat the command to continue")
}
