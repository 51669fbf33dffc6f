package backup

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
)

// s3Store keeps objects below a prefix in a bucket. The client retries
// throttled and failed requests.
type s3Store struct {
	client         *minio.Client
	bucket, prefix string
	patience       patience
}

func openS3(ctx context.Context, location string) (*s3Store, error) {
	client, err := s3.NewClient(0)
	if err != nil {
		return nil, err
	}
	s := &s3Store{client: client, patience: patience{stall: 30 * time.Second, pause: time.Second}}
	s.bucket, s.prefix, _ = strings.Cut(location, "/")
	if _, err = s.list(ctx, backupsDir); err != nil {
		return nil, errs.E("", errs.IO, fmt.Sprintf("cannot use bucket %q at %s", s.bucket, client.EndpointURL().Host), err).
			WithHint("create the bucket, and check the credentials, AWS_REGION and AWS_ENDPOINT_URL")
	}
	return s, nil
}

func (s *s3Store) key(name string) string { return path.Join("/", s.prefix, name)[1:] }

func (s *s3Store) url(name string) string { return "s3://" + s.bucket + "/" + s.key(name) }

func (s *s3Store) wrap(name string, err error) error {
	if err == nil {
		return nil
	}
	switch minio.ToErrorResponse(err).Code {
	case minio.NoSuchKey:
		err = fs.ErrNotExist
	case "InvalidObjectState":
		return errs.E("", errs.Refused, s.url(name), errArchived).
			WithHint("restore the backup's objects from the archive (aws s3api restore-object), and run the command again")
	}
	return fmt.Errorf("%s: %w", s.url(name), err)
}

func (s *s3Store) put(ctx context.Context, name string, r io.Reader, size int64) (objectInfo, error) {
	info, err := s.client.PutObject(ctx, s.bucket, s.key(name), r, size, minio.PutObjectOptions{SendContentMd5: true})
	return objectInfo{size: size, expires: info.Expiration}, s.wrap(name, err)
}

func (s *s3Store) get(ctx context.Context, name string) (io.ReadCloser, error) {
	open := func(ctx context.Context, offset int64) (io.ReadCloser, error) {
		var options minio.GetObjectOptions
		if offset > 0 {
			options.Set("Range", fmt.Sprintf("bytes=%d-", offset))
		}
		body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, s.key(name), options)
		if offset > 0 && minio.ToErrorResponse(err).Code == minio.InvalidRange {
			return http.NoBody, nil // the last response broke after its last byte
		}
		return body, s.wrap(name, err)
	}
	d := &download{ctx: ctx, name: s.url(name), open: open, patience: s.patience}
	return d, d.start()
}

func (s *s3Store) stat(ctx context.Context, name string) (objectInfo, error) {
	info, err := s.client.StatObject(ctx, s.bucket, s.key(name), minio.StatObjectOptions{})
	class := info.Headers.Get("X-Amz-Storage-Class")
	archived := class == "GLACIER" || class == "DEEP_ARCHIVE" ||
		info.Headers.Get("X-Amz-Archive-Status") != "" // by Intelligent-Tiering
	return objectInfo{size: info.Size, archived: archived, written: info.LastModified, expires: info.Expiration}, s.wrap(name, err)
}

func (s *s3Store) list(ctx context.Context, dir string) (names []string, err error) {
	for object := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.key(dir) + "/"}) {
		if object.Err != nil {
			return nil, s.wrap(dir, object.Err)
		}
		if strings.HasSuffix(object.Key, "/") && object.Key != s.key(dir)+"/" {
			names = append(names, path.Base(object.Key))
		}
	}
	slices.Sort(names)
	return names, ctx.Err()
}

func (s *s3Store) objects(ctx context.Context, dir string) (list []namedObject, err error) {
	for o := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.key(dir) + "/"}) {
		if o.Err != nil {
			return nil, s.wrap(dir, o.Err)
		}
		if !strings.HasSuffix(o.Key, "/") {
			list = append(list, namedObject{dir + "/" + path.Base(o.Key), objectInfo{size: o.Size, written: o.LastModified}})
		}
	}
	return list, ctx.Err()
}

func (s *s3Store) remove(ctx context.Context, name string) error {
	err := s.client.RemoveObject(ctx, s.bucket, s.key(name), minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil
	}
	return s.wrap(name, err)
}
