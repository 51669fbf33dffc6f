package platform

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// serveS3 puts the S3 endpoint in front of the gateway, whose addresses it shares.
func (p *Platform) serveS3() error {
	endpoint, err := p.S3(s3Accounts{p.Directory, p.drives})
	if err != nil {
		return err
	}
	p.drives.S3 = &drive.S3{Endpoint: p.gatewayURL, Directory: p.Directory}
	if g, ok := endpoint.(*s3gateway.Gateway); ok {
		requests, failures := g.Counters()
		p.sharedCounters = map[string]*obs.Counter{"s3 requests": requests, "s3 failures": failures}
	}
	next := p.front
	p.front = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !p.isForS3(r) {
			next.ServeHTTP(w, r)
			return
		}
		if token := identity.Credential(r); token != "" { // the endpoint knows only this form
			r = r.Clone(r.Context())
			r.Header.Set("Authorization", "Bearer "+token)
		}
		endpoint.ServeHTTP(w, r)
	})
	return nil
}

// isForS3 tells the endpoint's requests by their credentials. A workload may take AWS signatures
// of its own, so other keys than ours count only outside the paths of workspaces.
func (p *Platform) isForS3(r *http.Request) bool {
	if credential := identity.Credential(r); credential != "" {
		return identity.IsBucketToken(credential)
	}
	key := accessKeyOf(r)
	if key == "" {
		return false
	}
	if s3gateway.IsKey(key) || identity.IsKeyID(key) {
		return true
	}
	first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	_, err := p.Directory.GetWorkspace(r.Context(), first)
	return errs.Is(err, errs.NotExist) || errs.Is(err, errs.Invalid)
}

// accessKeyOf returns the key of a request with an AWS signature, or "".
func accessKeyOf(r *http.Request) string {
	query := r.URL.Query()
	scope := cmp.Or(query.Get("X-Amz-Credential"), query.Get("AWSAccessKeyId"))
	if scheme, rest, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.HasPrefix(scheme, "AWS") {
		scope = strings.TrimPrefix(strings.TrimSpace(rest), "Credential=")
	}
	key, _, _ := strings.Cut(scope, "/")
	return key
}

// s3Accounts implements s3gateway.Accounts.
type s3Accounts struct {
	directory *identity.Directory
	drives    *drive.Service
}

func (a s3Accounts) AccessKey(ctx context.Context, id string) (string, s3gateway.Principal, error) {
	secret, who, err := a.directory.SigningSecret(ctx, id)
	return secret, s3Principal{a.drives, drive.S3Caller{Principal: who}}, err
}

func (a s3Accounts) Bearer(ctx context.Context, token string) (s3gateway.Principal, error) {
	who, bucket, err := a.directory.CheckBucketToken(ctx, token)
	return s3Principal{a.drives, drive.S3Caller{Principal: who, Only: bucket}}, err
}

// s3Principal implements s3gateway.Principal.
type s3Principal struct {
	drives *drive.Service
	who    drive.S3Caller
}

// Author names the principal in the history of a drive.
func (p s3Principal) Author() string { return drive.Author(p.who.Principal) }

// Actor names a job's task below Author.
func (p s3Principal) Actor() string { return drive.Actor(p.who.Principal) }

func (p s3Principal) Bucket(ctx context.Context, name string) (s3gateway.Bucket, error) {
	b, err := p.drives.OpenBucket(ctx, p.who, name)
	return s3gateway.Bucket(b), err
}

func (p s3Principal) Buckets(ctx context.Context) (list []s3gateway.Bucket, _ error) {
	allowed, err := p.drives.Buckets(ctx, p.who)
	for _, b := range allowed {
		list = append(list, s3gateway.Bucket(b))
	}
	return list, err
}
