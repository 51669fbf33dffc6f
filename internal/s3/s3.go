// Package s3 connects to an S3-compatible service, which the usual AWS environment
// variables describe.
package s3

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"agentdrive/internal/errs"
)

// NewClient returns a client that makes up to attempts attempts at a throttled or
// failed request; 0 is the library's default.
func NewClient(attempts int) (*minio.Client, error) { return NewClientIn(Region(), attempts) }

// Region returns the region that the environment names, if any.
func Region() string { return cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")) }

// NewClientIn is NewClient for a given region. Without a region, the client asks each bucket for its own.
func NewClientIn(region string, attempts int) (*minio.Client, error) {
	return newClient(region, attempts, func(t http.RoundTripper) http.RoundTripper { return t })
}

// NewClientWith is NewClient, but sends the signed requests through the transport that wrap returns.
func NewClientWith(attempts int, wrap func(http.RoundTripper) http.RoundTripper) (*minio.Client, error) {
	return newClient(Region(), attempts, wrap)
}

func newClient(region string, attempts int, wrap func(http.RoundTripper) http.RoundTripper) (*minio.Client, error) {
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
			WithHint("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them in ~/.aws/credentials (for a service, in $AWS_SHARED_CREDENTIALS_FILE)")
	}
	transport, err := Transport(endpoint.Scheme == "https", time.Minute)
	if err != nil {
		return nil, err
	}
	return minio.New(endpoint.Host, &minio.Options{
		Creds: keys, Secure: endpoint.Scheme == "https", MaxRetries: attempts, Transport: wrap(transport), Region: region,
	})
}

// maxLocation keeps block records, which name their location, small.
const maxLocation = 200

// CleanLocation returns the canonical form of s3://BUCKET/PREFIX.
func CleanLocation(text string) (string, error) {
	scheme, rest, _ := strings.Cut(strings.TrimSpace(text), "://")
	bucket, prefix, _ := strings.Cut(rest, "/")
	if !strings.EqualFold(scheme, "s3") || len(text) > maxLocation || s3utils.CheckValidBucketName(bucket) != nil ||
		strings.Contains(bucket, ":") || s3utils.CheckValidObjectNamePrefix(prefix) != nil {
		return "", errs.E("", errs.Usage, fmt.Sprintf("invalid S3 location %.70q", text), nil).
			WithHint(fmt.Sprintf("use s3://BUCKET/PREFIX, of at most %d bytes; the endpoint goes in AWS_ENDPOINT_URL", maxLocation))
	}
	return "s3://" + bucket + strings.TrimSuffix(path.Clean("/"+prefix), "/"), nil
}
