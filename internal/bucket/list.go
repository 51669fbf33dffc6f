package bucket

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/s3"
)

// NullVersion is the version of an object that was written while its bucket kept no versions.
const NullVersion = "null"

// FolderSuffix ends the empty object with which EMR and Hadoop mark a directory.
const FolderSuffix = "_$folder$"

// ProbeName starts the name of the empty object on which a push tries a store's conditions.
const ProbeName = ".agentdrive-push-probe-"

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
	// OnListed learns of each entry that arrives, with the number of objects so far.
	OnListed func(objects uint64)
	// OnRetry learns of each failure after which a listing continues.
	OnRetry func(error)

	bucket, prefix string
	client         *minio.Client
	service        s3.Service
	attempts       int // of the library at each request; 0 is its default
	backoff        retry.Backoff
	hasVersions    bool // set by Probe
	started        bool // a listing has had its first entry
}

// NewLister takes a location from s3.CleanLocation.
func NewLister(service s3.Service, location string) (_ *Lister, err error) {
	l := &Lister{OnListed: func(uint64) {}, OnRetry: func(error) {}, backoff: retry.Backoff{Min: time.Second / 4, Max: 20 * time.Second}}
	l.bucket, l.prefix = Split(location)
	if l.service, err = service.Resolve(); err != nil {
		return nil, err
	}
	// A wrong guess costs one request, as asking for the region would: the refusal names the right region.
	return l, l.connect(cmp.Or(l.service.Region, "us-east-1"))
}

func (l *Lister) connect(region string) (err error) {
	l.service.Region = region
	l.client, err = l.service.Client(l.attempts, func(next http.RoundTripper) http.RoundTripper { return pageRetrier{l, next} })
	return err
}

// Service returns the service with its endpoint, and after Probe with the bucket's region.
func (l *Lister) Service() s3.Service { return l.service }

// Versioning says whether the objects of a listing stay readable after they are replaced.
type Versioning int

// The results of Probe.
const (
	VersionsOff    Versioning = iota // also if versioning is suspended, or the service has none
	VersionsKept                     // the bucket keeps versions, and the credentials may list them
	VersionsDenied                   // the credentials may not ask for versioning, or the versions cannot be listed
)

// Probe checks that the location can be listed, and asks whether the bucket keeps versions.
func (l *Lister) Probe(ctx context.Context) (Versioning, error) {
	if err := l.listFirst(ctx, false); err != nil {
		return VersionsOff, l.explain(err)
	}
	state, err := l.client.GetBucketVersioning(ctx, l.bucket)
	denied := minio.ToErrorResponse(err).StatusCode == http.StatusForbidden
	if denied || state.Enabled() || state.Suspended() { // a suspension keeps the earlier versions
		err = l.listFirst(ctx, true)
		l.hasVersions, denied = err == nil, denied || err != nil
	}
	switch {
	case IsTemporary(err):
		return VersionsOff, l.explain(err)
	case denied:
		return VersionsDenied, ctx.Err()
	case state.Enabled():
		return VersionsKept, nil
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
				if region := minio.ToErrorResponse(object.Err).Region; mayRedirect && region != "" && region != l.service.Region {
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

// List yields the current objects in the bytewise order of their keys, whatever the order of the service. It yields
// nothing but an error unless the listing is complete. Folder markers have the form "a/", and the probes of pushes are left out.
//
// The objects have versions if Probe has found some, or if needVersions is set.
// Once the service has answered, List outlasts throttling and outages until ctx ends.
func (l *Lister) List(ctx context.Context, needVersions bool) iter.Seq2[Listed, error] {
	l.hasVersions = l.hasVersions || needVersions
	return func(yield func(Listed, error) bool) {
		for entries, err := range groupByKey(ctx, l.listUnsorted) {
			var object *Listed
			if err == nil {
				object, err = l.reconcile(ctx, entries)
			}
			if err != nil {
				yield(Listed{}, cmp.Or(ctx.Err(), err))
				return
			} else if object != nil && !yield(*object, nil) {
				return
			}
		}
	}
}

// listUnsorted adds the plain listing, and then the listing of versions. The second alone is not enough: SeaweedFS skips keys in it.
func (l *Lister) listUnsorted(ctx context.Context, add func(Listed) error) error {
	var count uint64
	for _, versions := range slices.Compact([]bool{false, l.hasVersions}) {
		for object := range l.objects(ctx, minio.ListObjectsOptions{WithVersions: versions}) {
			if object.Err != nil {
				return l.explain(object.Err)
			} else if !strings.HasPrefix(object.Key, l.prefix) {
				return l.explain(fmt.Errorf("the service lists %q, which is outside the prefix", object.Key))
			}
			l.started = true
			if !versions {
				count++
			}
			l.OnListed(count)
			isProbe := object.Size == 0 && strings.HasPrefix(path.Base(object.Key), ProbeName)
			if isProbe || versions && (!object.IsLatest || object.IsDeleteMarker || object.Size == 0) { // an empty file needs no version
				continue
			}
			if dir, ok := strings.CutSuffix(object.Key, FolderSuffix); ok && object.Size == 0 {
				object.Key = dir
				if dir != "" && !strings.HasSuffix(dir, "/") {
					object.Key += "/"
				}
			}
			if versions {
				object.VersionID = cmp.Or(object.VersionID, NullVersion)
			}
			if err := add(newListed(object)); err != nil {
				return err
			}
		}
	}
	return nil
}

// reconcile returns the object for the entries of one key, or nil if there is none. If the listings disagree, it asks for the object.
func (l *Lister) reconcile(ctx context.Context, entries []Listed) (*Listed, error) {
	plain, versioned := entries[0], entries[len(entries)-1]
	switch {
	case !l.hasVersions || plain.Size == 0 && versioned.Size == 0:
		return &plain, nil
	case len(entries) == 2 && plain.Version == "" && versioned.Version != "" && plain.ETag == versioned.ETag:
		return &versioned, nil
	}
	info, err := l.client.StatObject(ctx, l.bucket, plain.Key, minio.StatObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, nil
	} else if err != nil {
		return nil, l.explain(err)
	}
	info.StorageClass, info.VersionID = info.Metadata.Get("X-Amz-Storage-Class"), cmp.Or(info.VersionID, NullVersion)
	return new(newListed(info)), nil
}

// Has reports whether the bucket has an object with this ETag. An empty version stands for the current version.
func (l *Lister) Has(ctx context.Context, key, version, etag string) (bool, error) {
	info, err := l.client.StatObject(ctx, l.bucket, key, minio.StatObjectOptions{VersionID: version})
	if IsTemporary(err) {
		return false, l.explain(err)
	}
	return err == nil && info.ETag == etag, ctx.Err()
}

// pageRetrier repeats the request for a page until the whole page has arrived. The library cannot
// continue a failed listing from its token, and continuing after the last key would rely on the order.
type pageRetrier struct {
	lister *Lister
	next   http.RoundTripper
}

func (t pageRetrier) RoundTrip(r *http.Request) (*http.Response, error) {
	for failures := 0; t.lister.started && r.Method == http.MethodGet; failures++ {
		reply, err := t.fetch(r)
		if err == nil || r.Context().Err() != nil {
			return reply, err
		}
		t.lister.OnRetry(t.lister.explain(err))
		if err := t.lister.backoff.Sleep(r.Context(), failures); err != nil {
			return nil, err
		}
	}
	return t.next.RoundTrip(r)
}

func (t pageRetrier) fetch(r *http.Request) (*http.Response, error) {
	reply, err := t.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()
	if refusal := (minio.ErrorResponse{StatusCode: reply.StatusCode, Message: reply.Status}); IsTemporary(refusal) {
		return nil, refusal
	}
	page, err := io.ReadAll(reply.Body)
	if err == nil && reply.StatusCode == http.StatusOK {
		err = xml.Unmarshal(page, new(struct{}))
	}
	if err != nil {
		return nil, err
	}
	reply.Body = io.NopCloser(bytes.NewReader(page))
	return reply, nil
}

func newListed(object minio.ObjectInfo) Listed {
	restored := object.Restore != nil && !object.Restore.OngoingRestore
	return Listed{
		Key: object.Key, ETag: object.ETag, Version: object.VersionID, Size: uint64(object.Size), Modified: object.LastModified,
		Archived: (object.StorageClass == "GLACIER" || object.StorageClass == "DEEP_ARCHIVE") && !restored,
	}
}

// IsTemporary recognizes failures of the network, replies that were cut short, server errors and throttling.
func IsTemporary(err error) bool {
	_, network := errors.AsType[net.Error](err)
	_, truncated := errors.AsType[*xml.SyntaxError](err)
	response := minio.ToErrorResponse(err)
	return network || truncated || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) ||
		response.StatusCode >= http.StatusInternalServerError && response.StatusCode != http.StatusNotImplemented ||
		response.StatusCode == http.StatusTooManyRequests || response.StatusCode == http.StatusRequestTimeout || response.Code == "RequestTimeout"
}

func (l *Lister) explain(err error) error {
	what := "cannot list s3://" + l.bucket + "/" + l.prefix + " at " + l.service.Endpoint
	switch response := minio.ToErrorResponse(err); {
	case errs.HintOf(err) != "":
		return errs.E("", errs.KindOf(err), what, err)
	case response.Code == minio.NoSuchBucket:
		return errs.E("", errs.NotExist, what, err).WithHint("check the bucket's name, and the endpoint")
	case response.StatusCode == http.StatusForbidden:
		return errs.E("", errs.Refused, what, err).WithHint("check the S3 credentials; they need s3:ListBucket, and for a bucket with versions s3:ListBucketVersions")
	case IsTemporary(err):
		return errs.E("", errs.Unavailable, what, err).WithHint("check the endpoint, and that the service is running")
	}
	return errs.E("", errs.Other, what, err).WithHint("check the endpoint, the region and the S3 credentials")
}
