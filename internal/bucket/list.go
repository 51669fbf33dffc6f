package bucket

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/s3"
)

// NullVersion is the version of an object that was written while its bucket kept no versions.
const NullVersion = "null"

// Listed is the current version of an object.
type Listed struct {
	Key      string // the whole key
	ETag     string // without quotes
	Version  string // empty if the listing has no versions
	Size     uint64
	Modified time.Time
	Archived bool // the object must be restored before it can be read
}

// Lister lists the objects below a location. It cannot change the bucket, and is not safe for concurrent use.
type Lister struct {
	// OnRetry, if set, learns of each failure after which a listing continues.
	OnRetry func(error)

	bucket, prefix string
	client         *minio.Client
	region         string
	attempts       int // of the library at each request; 0 is its default
	backoff        retry.Backoff
}

// NewLister takes a location from s3.CleanLocation, and the endpoint and the credentials from the environment.
func NewLister(location string) (*Lister, error) {
	l := &Lister{backoff: retry.Backoff{Min: time.Second, Max: 20 * time.Second}}
	l.bucket, l.prefix = Split(location)
	// A wrong guess costs one request, as asking for the region would: the refusal names the right region.
	return l, l.connect(cmp.Or(s3.Region(), "us-east-1"))
}

func (l *Lister) connect(region string) (err error) {
	l.region = region
	l.client, err = s3.NewClientIn(region, l.attempts)
	return err
}

// Versioning says whether the objects of a listing stay readable after they are replaced.
type Versioning int

// The results of Probe.
const (
	VersionsOff    Versioning = iota // also if versioning is suspended, or the service has none
	VersionsKept                     // the bucket keeps versions, and the credentials may list them
	VersionsDenied                   // the credentials may not ask for versioning, or not list versions
)

// Probe checks that the location can be listed, and asks whether the bucket keeps versions.
func (l *Lister) Probe(ctx context.Context) (Versioning, error) {
	if err := l.listFirst(ctx, false); err != nil {
		return VersionsOff, l.explain(err)
	}
	state, err := l.client.GetBucketVersioning(ctx, l.bucket)
	if err == nil && state.Enabled() {
		if err = l.listFirst(ctx, true); err == nil {
			return VersionsKept, nil
		}
	}
	switch {
	case minio.ToErrorResponse(err).StatusCode == http.StatusForbidden:
		return VersionsDenied, nil
	case isTemporary(err):
		return VersionsOff, l.explain(err)
	}
	return VersionsOff, ctx.Err()
}

func (l *Lister) listFirst(ctx context.Context, versions bool) error {
	for object := range l.objects(ctx, minio.ListObjectsOptions{WithVersions: versions, MaxKeys: 1}) {
		return object.Err
	}
	return nil
}

// objects is the library's listing, in the bucket's region. Unlike that listing, it ends with an error if ctx ends.
func (l *Lister) objects(ctx context.Context, options minio.ListObjectsOptions) iter.Seq[minio.ObjectInfo] {
	options.Prefix, options.Recursive, options.WithRestoreStatus, options.FetchOwner = l.prefix, true, true, new(false)
	return func(yield func(minio.ObjectInfo) bool) {
		for mayRedirect, again := true, true; again; mayRedirect = false {
			again = false
			for object := range l.client.ListObjectsIter(ctx, l.bucket, options) {
				if region := minio.ToErrorResponse(object.Err).Region; mayRedirect && region != "" && region != l.region {
					if object.Err = l.connect(region); object.Err == nil {
						again = true
						break
					}
				}
				mayRedirect = false
				if !yield(object) || object.Err != nil {
					return
				}
			}
		}
		if err := ctx.Err(); err != nil {
			yield(minio.ObjectInfo{Err: err})
		}
	}
}

// List yields the current objects in the bytewise order of their keys. An incomplete listing always ends with an error.
//
// The objects have versions unless the service refuses to list them, which is an error if needVersions is set.
// Once the service has answered, List outlasts throttling and outages until ctx ends, and continues after the last key.
func (l *Lister) List(ctx context.Context, needVersions bool) iter.Seq2[Listed, error] {
	return func(yield func(Listed, error) bool) {
		at := listPosition{versions: true}
		for {
			err := l.listFrom(ctx, &at, func(object Listed) bool { return yield(object, nil) })
			switch started := at.lastKey != ""; {
			case err == nil:
				return
			case ctx.Err() != nil:
				err = ctx.Err()
			case started && isTemporary(err):
				if l.OnRetry != nil {
					l.OnRetry(l.explain(err))
				}
				err = l.backoff.Sleep(ctx, at.failures)
				at.failures++
			case !started && !isTemporary(err) && at.versions && !needVersions:
				at.versions, err = false, nil
			default:
				err = l.explain(err)
			}
			if err != nil {
				yield(Listed{}, err)
				return
			}
		}
	}
}

// listPosition is where a listing continues after a failure.
type listPosition struct {
	versions bool
	lastKey  string
	failures int // since lastKey
}

// listFrom returns nil at the end of the listing, or if yield returns false.
func (l *Lister) listFrom(ctx context.Context, at *listPosition, yield func(Listed) bool) error {
	for object := range l.objects(ctx, minio.ListObjectsOptions{WithVersions: at.versions, StartAfter: at.lastKey}) {
		switch {
		case object.Err != nil:
			return object.Err
		case at.versions && !object.IsLatest, object.Key == at.lastKey:
			continue
		case object.Key < at.lastKey || !strings.HasPrefix(object.Key, l.prefix):
			return errs.E("", errs.Unsupported, fmt.Sprintf("the service lists %q after %q", object.Key, at.lastKey), nil).
				WithHint("an import needs a bucket that lists its keys in order, which S3's directory buckets do not")
		}
		at.lastKey, at.failures = object.Key, 0
		if !object.IsDeleteMarker && !yield(newListed(object)) {
			break
		}
	}
	return nil
}

func newListed(object minio.ObjectInfo) Listed {
	restored := object.Restore != nil && !object.Restore.OngoingRestore
	return Listed{
		Key: object.Key, ETag: object.ETag, Version: object.VersionID, Size: uint64(object.Size), Modified: object.LastModified,
		Archived: (object.StorageClass == "GLACIER" || object.StorageClass == "DEEP_ARCHIVE") && !restored,
	}
}

// isTemporary recognizes failures of the network, replies that were cut short, server errors and throttling.
func isTemporary(err error) bool {
	_, network := errors.AsType[net.Error](err)
	_, truncated := errors.AsType[*xml.SyntaxError](err)
	response := minio.ToErrorResponse(err)
	return network || truncated || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) ||
		response.StatusCode >= http.StatusInternalServerError && response.StatusCode != http.StatusNotImplemented ||
		response.StatusCode == http.StatusTooManyRequests || response.Code == "RequestTimeout"
}

func (l *Lister) explain(err error) error {
	what := "cannot list s3://" + l.bucket + "/" + l.prefix
	switch response := minio.ToErrorResponse(err); {
	case errs.HintOf(err) != "":
		return errs.E("", errs.KindOf(err), what, err)
	case response.Code == minio.NoSuchBucket:
		return errs.E("", errs.NotExist, what, err).WithHint("check the bucket's name, and AWS_ENDPOINT_URL")
	case response.StatusCode == http.StatusForbidden:
		return errs.E("", errs.Refused, what, err).WithHint("check the S3 credentials; they need s3:ListBucket, and for a bucket with versions s3:ListBucketVersions")
	case isTemporary(err):
		return errs.E("", errs.Unavailable, what, err).WithHint("check AWS_ENDPOINT_URL, and that the service is running")
	}
	return errs.E("", errs.Other, what, err).WithHint("check AWS_ENDPOINT_URL, AWS_REGION and the S3 credentials")
}
