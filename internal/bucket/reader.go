// Package bucket lists and reads a bucket that belongs to a user. It has no way to change
// the bucket, so the servers, which import it, have none either.
package bucket

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
)

// readAttempts is low because every caller tries again, and should learn the cause of a
// failure before its deadline.
const readAttempts = 4

// Split returns the bucket of s3://BUCKET/PREFIX, and the prefix with a final slash unless it is empty.
func Split(location string) (bucket, prefix string) {
	bucket, prefix, _ = strings.Cut(strings.TrimPrefix(location, "s3://"), "/")
	if prefix != "" {
		prefix += "/"
	}
	return bucket, prefix
}

// Reader reads ranges of objects from the service that the AWS environment variables describe.
// The zero value is ready for concurrent use.
type Reader struct {
	mu     sync.Mutex // leaf
	client *minio.Client
}

// Read fills dst from the offset off of s3://BUCKET/KEY, if the object has the given ETag. version
// may be empty, and then selects the current version.
//
// errs.NotExist means that the object was changed, deleted or archived, and errs.Access that the service
// refuses the request for another reason. errs.Unavailable means that a later attempt may succeed.
func (r *Reader) Read(ctx context.Context, url, version, etag string, off uint64, dst []byte) error {
	if len(dst) == 0 {
		return nil
	}
	client, err := r.connect()
	if err != nil {
		return errs.E("", errs.Unavailable, url, err)
	}
	options := minio.GetObjectOptions{VersionID: version}
	if err := options.SetMatchETag(etag); err != nil {
		return errs.E("", errs.Invalid, url, err)
	}
	wanted := fmt.Sprintf("%d-%d", off, off+uint64(len(dst))-1)
	options.Set("Range", "bytes="+wanted)
	bucket, key, _ := strings.Cut(strings.TrimPrefix(url, "s3://"), "/")
	body, info, header, err := minio.Core{Client: client}.GetObject(ctx, bucket, key, options)
	if err != nil {
		return r.classify(url, err)
	}
	defer body.Close()
	// Some services ignore If-Match or Range, so the answer must show that both were honored.
	if info.ETag != etag {
		return errs.E("", errs.NotExist, url+" has changed", nil)
	}
	if got := header.Get("Content-Range"); !strings.HasPrefix(got, "bytes "+wanted+"/") && (got != "" || off != 0) {
		return errs.E("", errs.Access, fmt.Sprintf("%s: the service answers a request for the bytes %s with the range %q", url, wanted, got), nil)
	}
	if _, err := io.ReadFull(body, dst); err != nil {
		return errs.E("", errs.Unavailable, url, err)
	}
	return nil
}

func (r *Reader) connect() (_ *minio.Client, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.client == nil {
		r.client, err = s3.NewClient(readAttempts)
	}
	return r.client, err
}

// classify gives the error of a request its kind.
func (r *Reader) classify(url string, err error) error {
	response := minio.ToErrorResponse(err)
	switch response.Code {
	case minio.PreconditionFailed, minio.InvalidRange:
		return errs.E("", errs.NotExist, url+" has changed", nil)
	case minio.NoSuchKey, minio.NoSuchVersion:
		return errs.E("", errs.NotExist, url+" was deleted", nil)
	case "InvalidObjectState":
		return errs.E("", errs.NotExist, url+" has been archived", nil)
	case minio.InvalidAccessKeyID, minio.SignatureDoesNotMatch, "ExpiredToken", "RequestTimeTooSkewed", "RequestTimeout":
		r.mu.Lock()
		r.client = nil // the credentials file may have been renewed
		r.mu.Unlock()
		return errs.E("", errs.Unavailable, url, err)
	}
	if status := response.StatusCode; status/100 == 4 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests {
		return errs.E("", errs.Access, url, err)
	}
	return errs.E("", errs.Unavailable, url, err)
}
