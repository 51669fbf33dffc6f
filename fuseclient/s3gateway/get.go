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

	"github.com/aws/aws-sdk-go-v2/aws"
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
	o, err := r.bucket.find(*in.Key)
	if err != nil {
		return nil, err
	}
	if n := aws.ToInt32(in.PartNumber); n > 1 { // a file is one part
		return nil, s3err.GetInvalidPartNumberRangeErr(1, n)
	}
	header, modified := r.out.Header(), timeOf(o.Mtime).Format(http.TimeFormat)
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
	metadata, missing, err := r.bucket.metadata(o)
	if err != nil {
		return nil, err
	} else if missing > 0 {
		header.Set("X-Amz-Missing-Meta", strconv.Itoa(missing))
	}
	if r.in.Method == http.MethodGet && length > 0 {
		if err := r.prepareDownload(&source{object: o, bucket: r.bucket, off: off, size: length}); err != nil {
			return nil, err
		}
	}
	out := &s3.GetObjectOutput{ContentLength: &length, Metadata: metadata}
	if partial || in.PartNumber != nil && length > 0 {
		out.ContentRange = new(fmt.Sprintf("bytes %d-%d/%d", off, off+length-1, o.length()))
	} else if in.ChecksumMode == types.ChecksumModeEnabled {
		o.Digest.setChecksumHeaders(header)
	}
	if in.PartNumber != nil && o.Digest.Upload != "" {
		header.Set("X-Amz-Mp-Parts-Count", "1")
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

// prepareDownload reads a short range at once, so that a failure gets a status that clients retry.
func (r *request) prepareDownload(s *source) error {
	if s.size > smallRead {
		r.download = func(w io.Writer) error { return r.send(w, s) }
		return nil
	}
	var body bytes.Buffer
	err := r.send(&body, s)
	if err == nil {
		r.download = func(w io.Writer) error { _, err := body.WriteTo(w); return err }
	}
	return err
}

func (o *object) check(c backend.PreConditions) error {
	if c.IfUnmodeSince != nil { // the library would refuse the object's own time
		c.IfUnmodeSince = new(c.IfUnmodeSince.Add(time.Nanosecond))
	}
	return backend.EvaluatePreconditions(o.etag(), timeOf(o.Mtime), c)
}

// GetObjectTagging returns no tags. The AWS CLI asks for them before it copies a large object.
func (r *request) GetObjectTagging(_ context.Context, _, key, _ string) (map[string]string, error) {
	_, err := r.bucket.find(key)
	return nil, err
}
