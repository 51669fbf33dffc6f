// Package bucket lists and reads a bucket that belongs to a user. It has no way to change
// the bucket, so the servers, which import it, have none either.
package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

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

// refusalGrace is how long refused credentials count as an outage, so that reads outlast the rotation of a key.
const refusalGrace = 10 * time.Second

// Reader reads ranges of the objects of one bucket. It is safe for concurrent use.
type Reader struct {
	Service s3.Service

	mu           sync.Mutex // leaf
	client       *minio.Client
	refusedSince time.Time // zero while the service accepts the credentials
}

// Object is the version of an object that a read must get.
type Object struct {
	URL     string // s3://BUCKET/KEY
	Version string // empty for the current version
	ETag    string
	Size    uint64
}

// Read fills dst from the offset off of an object.
//
// errs.NotExist means that the object was changed, deleted or archived, and errs.Access that the service refuses this
// request. errs.Refused means that it keeps refusing the credentials, and errs.Unavailable that a later attempt may succeed.
func (r *Reader) Read(ctx context.Context, o Object, off uint64, dst []byte) error {
	if len(dst) == 0 {
		return nil
	}
	err := r.read(ctx, o, off, dst)
	r.mu.Lock()
	defer r.mu.Unlock()
	if errs.Is(err, errs.Refused) {
		r.client = nil // temporary credentials can be revoked before they expire
		r.refusedSince = cmp.Or(r.refusedSince, time.Now())
		if time.Since(r.refusedSince) < refusalGrace {
			return errs.E("", errs.Unavailable, "", err)
		}
	} else if !errs.Is(err, errs.Unavailable) {
		r.refusedSince = time.Time{}
	}
	return err
}

func (r *Reader) read(ctx context.Context, o Object, off uint64, dst []byte) error {
	client, err := r.connect()
	if err != nil {
		return classify(o.URL, err)
	}
	options := minio.GetObjectOptions{VersionID: o.Version}
	if err := options.SetMatchETag(o.ETag); err != nil {
		return errs.E("", errs.Invalid, o.URL, err)
	}
	wanted := fmt.Sprintf("%d-%d", off, off+uint64(len(dst))-1)
	options.Set("Range", "bytes="+wanted)
	options.Set("Accept-Encoding", "gzip") // otherwise Google and R2 expand an object that is stored with that encoding
	bucket, key, _ := strings.Cut(strings.TrimPrefix(o.URL, "s3://"), "/")
	body, info, header, err := minio.Core{Client: client}.GetObject(ctx, bucket, key, options)
	if err != nil {
		return classify(o.URL, err)
	}
	defer body.Close()
	// Some services ignore If-Match or Range, or convert the content, so the answer must show that it has the listed bytes.
	if info.ETag != o.ETag {
		return errs.E("", errs.NotExist, o.URL+" has changed", nil)
	}
	got := header.Get("Content-Range")
	isRange := got == fmt.Sprintf("bytes %s/%d", wanted, o.Size) || got == "bytes "+wanted+"/*"
	if isWhole := got == "" && off == 0 && info.Size == int64(o.Size); !isRange && !isWhole {
		return errs.E("", errs.Access, fmt.Sprintf("%s: the service answers a request for the bytes %s/%d with the range %q of length %d", o.URL, wanted, o.Size, got, info.Size), nil)
	}
	if _, err := io.ReadFull(body, dst); err != nil {
		return errs.E("", errs.Unavailable, o.URL, err)
	}
	return nil
}

func (r *Reader) connect() (_ *minio.Client, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.client == nil {
		r.client, err = r.Service.Client(readAttempts, nil)
	}
	return r.client, err
}

// classify gives the error of a request its kind.
func classify(url string, err error) error {
	response, kind := minio.ToErrorResponse(err), errs.Unavailable
	switch response.Code {
	case minio.PreconditionFailed, minio.InvalidRange:
		return errs.E("", errs.NotExist, url+" has changed", nil)
	case minio.NoSuchKey, minio.NoSuchVersion:
		return errs.E("", errs.NotExist, url+" was deleted", nil)
	case "InvalidObjectState":
		return errs.E("", errs.NotExist, url+" has been archived", nil)
	case minio.InvalidAccessKeyID, minio.SignatureDoesNotMatch, minio.AuthorizationHeaderMalformed, minio.AllAccessDisabled,
		"ExpiredToken", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired", "RequestTimeTooSkewed":
		return errs.E("", errs.Refused, url, err)
	}
	switch status := response.StatusCode; {
	case errs.Is(err, errs.Usage), status/100 == 3, status == http.StatusUnauthorized:
		kind = errs.Refused
	case status != 0 && !IsTemporary(err):
		kind = errs.Access
	}
	return errs.E("", kind, url, err)
}

// ErrorCode returns the service's name for the refusal that Read has returned.
func ErrorCode(err error) string {
	if response, ok := errors.AsType[minio.ErrorResponse](err); ok {
		return response.Code
	} else if errs.Is(err, errs.Refused) {
		return "NoCredentials"
	}
	return "InvalidReply"
}
