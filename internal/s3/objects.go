package s3

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/errs"
)

// objectAttempts is low because every caller tries again, and should learn the
// cause of a failure before its deadline.
const objectAttempts = 4

// Objects reads and writes small objects, named s3://BUCKET/KEY. A missing object
// is errs.NotExist, one that is too short or archived errs.Corrupt, and any other
// failure errs.Unavailable. The zero value is ready for concurrent use.
type Objects struct {
	Log *slog.Logger // optional

	mu     sync.Mutex
	client *minio.Client

	warnVersions sync.Once
}

func (o *Objects) do(name string, request func(c *minio.Client, bucket, key string) error) (err error) {
	o.mu.Lock()
	if o.client == nil {
		o.client, err = NewClient(objectAttempts)
	}
	client := o.client
	o.mu.Unlock()
	if err == nil {
		bucket, key, _ := strings.Cut(strings.TrimPrefix(name, "s3://"), "/")
		err = request(client, bucket, key)
	}
	if err == nil {
		return nil
	}
	switch minio.ToErrorResponse(err).Code {
	case minio.NoSuchKey:
		return errs.E("", errs.NotExist, name, err)
	case minio.InvalidRange:
		return errs.E("", errs.Corrupt, name, err)
	case "InvalidObjectState":
		return errs.E("", errs.Corrupt, name+" has been archived", err)
	case minio.InvalidAccessKeyID, minio.SignatureDoesNotMatch, "ExpiredToken":
		o.mu.Lock()
		o.client = nil // the credentials file may have been renewed
		o.mu.Unlock()
	}
	return errs.E("", errs.Unavailable, name, err)
}

// Put stores an object.
func (o *Objects) Put(ctx context.Context, name string, data []byte) error {
	return o.do(name, func(c *minio.Client, bucket, key string) error {
		_, err := c.PutObject(ctx, bucket, key, bytes.NewReader(data), int64(len(data)), minio.PutObjectOptions{SendContentMd5: true, DisableMultipart: true})
		return err
	})
}

// Read fills dst with the bytes of an object from off.
func (o *Objects) Read(ctx context.Context, name string, off int, dst []byte) error {
	short := false
	err := o.do(name, func(c *minio.Client, bucket, key string) error {
		var options minio.GetObjectOptions
		if err := options.SetRange(int64(off), int64(off+len(dst)-1)); err != nil {
			return err
		}
		body, info, _, err := minio.Core{Client: c}.GetObject(ctx, bucket, key, options)
		if err != nil {
			return err
		}
		defer body.Close()
		if short = info.Size >= 0 && info.Size < int64(len(dst)); !short {
			_, err = io.ReadFull(body, dst)
		}
		return err
	})
	if short {
		return errs.E("", errs.Corrupt, name+" is too short", nil)
	}
	return err
}

// Delete removes objects whose names are dir followed by each of names, with all
// their versions. Missing objects are no error. If the bucket does not allow
// deleting versions, it warns once and leaves them behind delete markers.
func (o *Objects) Delete(ctx context.Context, dir string, names []string) error {
	return o.do(dir, func(c *minio.Client, bucket, prefix string) error {
		var objects []minio.ObjectInfo
		for _, name := range names {
			objects = append(objects, minio.ObjectInfo{Key: prefix + name})
		}
		versioned, err := remove(ctx, c, bucket, objects)
		if err != nil {
			return err
		}
		err = removeVersions(ctx, c, bucket, versioned)
		if !forbidden(err) {
			return err
		}
		if o.Log != nil {
			o.warnVersions.Do(func() {
				o.Log.Warn("cannot delete old versions of objects, so their space is not freed", "bucket", bucket, "err", err,
					"hint", "allow s3:ListBucketVersions and s3:DeleteObjectVersion, or add a rule that expires noncurrent versions")
			})
		}
		return nil
	})
}

// forbidden reports whether a policy or Object Lock refuses a request.
func forbidden(err error) bool {
	code := minio.ToErrorResponse(err).Code
	return code == minio.AccessDenied || code == minio.NotImplemented || code == "InvalidRequest"
}

// remove returns the keys for which the service has only added a delete marker.
func remove(ctx context.Context, c *minio.Client, bucket string, objects []minio.ObjectInfo) (versioned []string, err error) {
	results, err := c.RemoveObjectsWithIter(ctx, bucket, slices.Values(objects), minio.RemoveObjectsOptions{})
	if err != nil {
		return nil, err
	}
	for r := range results {
		if r.DeleteMarker {
			versioned = append(versioned, r.ObjectName)
		}
		err = cmp.Or(err, r.Err)
	}
	return versioned, cmp.Or(err, ctx.Err())
}

// removeVersions removes the markers last, so that no object reappears.
func removeVersions(ctx context.Context, c *minio.Client, bucket string, keys []string) error {
	var versions, markers []minio.ObjectInfo
	for _, key := range keys {
		for v := range c.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Prefix: key, WithVersions: true}) {
			switch {
			case v.Err != nil:
				return v.Err
			case v.Key != key:
			case v.IsDeleteMarker:
				markers = append(markers, v)
			default:
				versions = append(versions, v)
			}
		}
	}
	if _, err := remove(ctx, c, bucket, versions); err != nil {
		return err
	}
	_, err := remove(ctx, c, bucket, markers)
	return err
}

// List returns the next limit names in dir, which ends with a slash. It leaves
// out archived objects, which cannot be read.
func (o *Objects) List(ctx context.Context, dir, after string, limit int) (names []string, err error) {
	err = o.do(dir, func(c *minio.Client, bucket, prefix string) error {
		for object := range c.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Prefix: prefix, StartAfter: prefix + after}) {
			if object.Err != nil {
				return object.Err
			}
			if object.StorageClass == "GLACIER" || object.StorageClass == "DEEP_ARCHIVE" {
				continue
			}
			if names = append(names, strings.TrimPrefix(object.Key, prefix)); len(names) == limit {
				break
			}
		}
		return ctx.Err()
	})
	return names, err
}
