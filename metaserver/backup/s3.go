package backup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/internal/errs"
)

// s3Store keeps objects below a prefix in a bucket. The client retries
// throttled and failed requests.
type s3Store struct {
	client         *minio.Client
	bucket, prefix string
}

func openS3(ctx context.Context, location string) (*s3Store, error) {
	address := cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com")
	if !strings.Contains(address, "://") {
		address = "https://" + address
	}
	endpoint, err := url.Parse(address)
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errs.E("", errs.Usage, fmt.Sprintf("invalid S3 endpoint %q", address), nil).WithHint("set AWS_ENDPOINT_URL to https://HOST[:PORT]")
	}
	// No instance metadata provider: credentials are never fetched from the network.
	keys := credentials.NewChainCredentials([]credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}})
	if value, err := keys.GetWithContext(nil); err != nil || value.AccessKeyID == "" {
		return nil, errs.E("", errs.Usage, "no S3 credentials", err).
			WithHint("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them in ~/.aws/credentials")
	}
	s := &s3Store{}
	s.bucket, s.prefix, _ = strings.Cut(location, "/")
	s.client, err = minio.New(endpoint.Host, &minio.Options{
		Creds: keys, Secure: endpoint.Scheme == "https", Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
	})
	if err == nil {
		_, err = s.list(ctx, backupsDir)
	}
	if err != nil {
		return nil, errs.E("", errs.IO, fmt.Sprintf("cannot use bucket %q at %s", s.bucket, endpoint.Host), err).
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
