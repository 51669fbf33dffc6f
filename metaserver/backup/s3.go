package backup

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
)

// s3Store keeps objects below a prefix in a bucket. The client retries
// throttled and failed requests.
type s3Store struct {
	client         *minio.Client
	bucket, prefix string
}

func openS3(ctx context.Context, location string) (*s3Store, error) {
	client, err := s3.NewClient(0)
	if err != nil {
		return nil, err
	}
	s := &s3Store{client: client}
	s.bucket, s.prefix, _ = strings.Cut(location, "/")
	if _, err = s.list(ctx, backupsDir); err != nil {
		return nil, errs.E("", errs.IO, fmt.Sprintf("cannot use bucket %q at %s", s.bucket, client.EndpointURL().Host), err).
			WithHint("create the bucket, and check the credentials, AWS_REGION and AWS_ENDPOINT_URL")
	}
	return s, nil
}

func (s *s3Store) key(name string) string { return path.Join("/", s.prefix, name)[1:] }

func (s *s3Store) wrap(name string, err error) error {
	if err == nil {
		return nil
	}
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		err = fs.ErrNotExist
	}
	return fmt.Errorf("s3://%s/%s: %w", s.bucket, s.key(name), err)
}

func (s *s3Store) put(ctx context.Context, name string, r io.Reader, size int64) error {
	_, err := s.client.PutObject(ctx, s.bucket, s.key(name), r, size, minio.PutObjectOptions{SendContentMd5: true})
	return s.wrap(name, err)
}

func (s *s3Store) get(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, s.key(name), minio.GetObjectOptions{})
	return body, s.wrap(name, err)
}

func (s *s3Store) size(ctx context.Context, name string) (int64, error) {
	info, err := s.client.StatObject(ctx, s.bucket, s.key(name), minio.StatObjectOptions{})
	return info.Size, s.wrap(name, err)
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
