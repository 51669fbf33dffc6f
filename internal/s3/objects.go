package s3

import (
	"bytes"
	"cmp"
	"context"
	"io"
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
// is errs.NotExist, and any other failure errs.Unavailable. The zero value is ready
// for concurrent use.
type Objects struct {
	mu     sync.Mutex
	client *minio.Client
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

// Delete removes objects whose names are dir followed by each of names. Missing
// objects are no error.
func (o *Objects) Delete(ctx context.Context, dir string, names []string) error {
	return o.do(dir, func(c *minio.Client, bucket, prefix string) error {
		var objects []minio.ObjectInfo
		for _, name := range names {
			objects = append(objects, minio.ObjectInfo{Key: prefix + name})
		}
		results, err := c.RemoveObjectsWithIter(ctx, bucket, slices.Values(objects), minio.RemoveObjectsOptions{})
		if err != nil {
			return err
		}
		for r := range results {
			err = cmp.Or(err, r.Err)
		}
		return cmp.Or(err, ctx.Err())
	})
}

// List returns the next limit names in dir, which ends with a slash.
func (o *Objects) List(ctx context.Context, dir, after string, limit int) (names []string, err error) {
	err = o.do(dir, func(c *minio.Client, bucket, prefix string) error {
		for object := range c.ListObjectsIter(ctx, bucket, minio.ListObjectsOptions{Prefix: prefix, StartAfter: prefix + after}) {
			if object.Err != nil {
				return object.Err
			}
			if names = append(names, strings.TrimPrefix(object.Key, prefix)); len(names) == limit {
				break
			}
		}
		return ctx.Err()
	})
	return names, err
}
