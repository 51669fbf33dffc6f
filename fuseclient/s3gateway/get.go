package s3gateway

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"mime"
	"net/http"
	"path"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
)

func (r *request) HeadObject(ctx context.Context, in *s3.HeadObjectInput) (*s3.HeadObjectOutput, error) {
	out, err := r.GetObject(ctx, &s3.GetObjectInput{
		Key: in.Key, Range: in.Range, PartNumber: in.PartNumber, ChecksumMode: in.ChecksumMode,
		IfMatch: in.IfMatch, IfNoneMatch: in.IfNoneMatch, IfModifiedSince: in.IfModifiedSince, IfUnmodifiedSince: in.IfUnmodifiedSince,
	})
	if err != nil {
		return nil, err
	}
	return &s3.HeadObjectOutput{ContentLength: out.ContentLength, ContentRange: out.ContentRange, Metadata: out.Metadata}, nil
}

// GetObject sets most headers itself. The library's, such as those of response-content-type, replace them.
func (r *request) GetObject(_ context.Context, in *s3.GetObjectInput) (*s3.GetObjectOutput, error) {
	file, _, err := r.bucket.locate(*in.Key)
	if err != nil {
		return nil, err
	}
	o, err := r.bucket.requestedVersion(file, in)
	if err != nil {
		return nil, err
	}
	if in.PartNumber != nil {
		if *in.Range, err = o.partRange(*in.PartNumber, r.out.Header()); err != nil {
			return nil, err
		}
	}
	header, modified := r.out.Header(), o.modified().Format(http.TimeFormat)
	header["ETag"], header["Last-Modified"] = []string{o.etag()}, []string{modified}
	if err := o.check(backend.PreConditions{
		IfMatch: in.IfMatch, IfNoneMatch: in.IfNoneMatch, IfModSince: in.IfModifiedSince, IfUnmodeSince: in.IfUnmodifiedSince,
	}); err != nil {
		return nil, err
	}
	if only := r.in.Header.Get("If-Range"); only != "" && only != o.etag() && only != modified {
		*in.Range = ""
	}
	off, length, partial, err := backend.ParseObjectRange(o.length(), *in.Range)
	if err != nil {
		return nil, err
	}
	metadata, missing, err := r.bucket.metadata(file)
	if err == nil {
		err = addSyncMetadata(metadata, r, o)
	}
	if err != nil {
		return nil, err
	} else if missing > 0 {
		header.Set("X-Amz-Missing-Meta", strconv.Itoa(missing))
	}
	if r.in.Method == http.MethodGet && length > 0 {
		if err := r.prepareDownload(&source{object: file, bucket: r.bucket, off: off, size: length}); err != nil {
			return nil, err
		}
	}
	out := &s3.GetObjectOutput{ContentLength: &length, Metadata: metadata}
	if partial {
		out.ContentRange = new(fmt.Sprintf("bytes %d-%d/%d", off, off+length-1, o.length()))
	} else if in.ChecksumMode == types.ChecksumModeEnabled {
		o.Digest.setChecksumHeaders(header)
	}
	header.Set("Accept-Ranges", "bytes")
	header.Set("Content-Type", cmp.Or(mime.TypeByExtension(path.Ext(*in.Key)), "application/octet-stream"))
	for _, name := range storedHeaders {
		if value := o.Headers[name]; value != "" {
			header.Set(name, value)
		}
	}
	return out, nil
}

// requestedVersion lets a client that downloads in ranges with If-Match finish the version that it
// began with, although a mount has appended to the file.
func (b *bucket) requestedVersion(file object, in *s3.GetObjectInput) (object, error) {
	if in.IfMatch != nil && *in.Range != "" {
		old, ok, err := b.beforeAppends(file, *in.IfMatch)
		if err != nil {
			return old, err
		}
		if _, _, partial, err := backend.ParseObjectRange(old.length(), *in.Range); ok && partial && err == nil {
			return old, nil
		}
	}
	return b.withMD5(file)
}

// partRange returns the Range of a part, and sets the header that counts the parts. Clients hold a
// whole part in memory, so an object whose parts are not known gets some, unless it was a plain put.
func (o *object) partRange(number int32, header http.Header) (string, error) {
	size := cmp.Or(o.Digest.PartSize, max(defaultPart, o.length()/maxParts+1))
	if o.hasMD5() {
		size = max(o.length(), 1)
	}
	count := max(1, (o.length()+size-1)/size)
	if int64(number) > count {
		return "", s3err.GetInvalidPartNumberRangeErr(int32(count), number)
	}
	if count > 1 || o.Digest.Upload != "" {
		header.Set("X-Amz-Mp-Parts-Count", fmt.Sprint(count))
	}
	if o.length() == 0 {
		return "", nil
	}
	return fmt.Sprintf("bytes=%d-%d", int64(number-1)*size, int64(number)*size-1), nil
}

// prepareDownload reads a short range at once, so that a failure gets a status that clients retry.
func (r *request) prepareDownload(s *source) error {
	if s.size > smallRead {
		r.download = s.send
		return nil
	}
	var body bytes.Buffer
	err := s.send(&body)
	if err == nil {
		r.download = func(w io.Writer) error { _, err := body.WriteTo(w); return err }
	}
	return err
}

func (o *object) check(c backend.PreConditions) error {
	if c.IfUnmodeSince != nil { // the library would refuse the object's own time
		c.IfUnmodeSince = new(c.IfUnmodeSince.Add(time.Nanosecond))
	}
	return backend.EvaluatePreconditions(o.etag(), o.modified(), c)
}

// GetObjectTagging returns no tags. The AWS CLI asks for them before it copies a large object.
func (r *request) GetObjectTagging(_ context.Context, _, key, _ string) (map[string]string, error) {
	_, _, err := r.bucket.locate(key)
	return nil, err
}
