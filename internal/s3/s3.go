// Package s3 connects to an S3-compatible service, with the credentials of the usual AWS
// variables and files.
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

// Service says where a bucket is, and names its credentials. It holds no secret.
type Service struct {
	Endpoint string // empty: from the profile or the environment
	Region   string // likewise; if they have none, a client asks each bucket
	Profile  string // of the AWS credentials and config files; empty: the default credentials
	Unsigned bool   // for a public bucket
}

// NewClient returns a client for the service that the environment describes.
func NewClient(attempts int) (*minio.Client, error) { return Service{}.Client(attempts, nil) }

// Resolve fills in the endpoint and the region, and gives the endpoint its canonical form.
func (s Service) Resolve() (Service, error) {
	if s.Profile != "" {
		settings, err := readProfile(s.Profile)
		if err != nil {
			return s, err
		}
		s.Endpoint, s.Region = cmp.Or(s.Endpoint, settings["endpoint_url"]), cmp.Or(s.Region, settings["region"])
	}
	s.Region = cmp.Or(s.Region, os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
	address := cmp.Or(s.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
	if address == "" && s.Profile == "" && !s.Unsigned && os.Getenv("AWS_ACCESS_KEY_ID") == "" { // the default profile's keys belong to its endpoint
		settings, _ := readProfile(cmp.Or(os.Getenv("AWS_PROFILE"), "default")) // the credentials report the error
		address = settings["endpoint_url"]
	}
	address = cmp.Or(address, "https://s3.amazonaws.com")
	if !strings.Contains(address, "://") {
		address = "https://" + address
	}
	endpoint, err := url.Parse(address)
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || strings.Trim(endpoint.Path, "/") != "" {
		withoutPassword := address[strings.LastIndex(address, "@")+1:]
		return s, errs.E("", errs.Usage, fmt.Sprintf("invalid S3 endpoint %q", withoutPassword), nil).WithHint("set AWS_ENDPOINT_URL or --endpoint to https://HOST[:PORT]")
	}
	s.Endpoint = endpoint.Scheme + "://" + strings.ToLower(endpoint.Host)
	return s, nil
}

// Client returns a client that makes up to attempts attempts at a throttled or failed request; 0 is the
// library's default. If wrap is not nil, the signed requests go through the transport that wrap returns.
func (s Service) Client(attempts int, wrap func(http.RoundTripper) http.RoundTripper) (*minio.Client, error) {
	s, err := s.Resolve()
	if err != nil {
		return nil, err
	}
	keys := credentials.NewStatic("", "", "", credentials.SignatureAnonymous)
	if !s.Unsigned {
		keys = credentials.New(&provider{service: s})
	}
	if _, err := keys.GetWithContext(nil); err != nil {
		return nil, err
	}
	scheme, host, _ := strings.Cut(s.Endpoint, "://")
	base, err := Transport(scheme == "https", time.Minute)
	if err != nil {
		return nil, err
	}
	var transport http.RoundTripper = lenientHeaders{base}
	if wrap != nil {
		transport = wrap(transport)
	}
	return minio.New(host, &minio.Options{Creds: keys, Secure: scheme == "https", MaxRetries: attempts, Transport: transport, Region: s.Region})
}

// UnparsedPrefix starts the new name of a reply's header that the library cannot parse.
const UnparsedPrefix = "Unparsed-"

// lenientHeaders renames the headers for which the library would reject a whole reply, such as "Expires: 0".
type lenientHeaders struct{ next http.RoundTripper }

func (t lenientHeaders) RoundTrip(r *http.Request) (*http.Response, error) {
	reply, err := t.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	const modified, epoch = "Last-Modified", "Thu, 01 Jan 1970 00:00:00 GMT"
	for _, name := range []string{"Expires", modified, "X-Amz-Restore", "X-Amz-Tagging", "X-Amz-Tagging-Count", "X-Minio-Source-Mtime"} {
		if values := reply.Header[name]; values != nil {
			alone := http.Header{modified: {epoch}}
			alone[name] = values
			if _, err := minio.ToObjectInfo("", "", alone); err != nil {
				reply.Header[UnparsedPrefix+name] = values
				delete(reply.Header, name)
			}
		}
	}
	reply.Header.Set(modified, cmp.Or(reply.Header.Get(modified), epoch))
	return reply, nil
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
