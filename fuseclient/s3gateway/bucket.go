package s3gateway

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// bucket is a subtree of a drive, for the duration of a request.
type bucket struct {
	*pathfs.Tree
	g      *Gateway
	ctx    context.Context
	client *fuseclient.Client
	root   meta.Attr
	name   string
	claims capability.Claims
}

// Every user who can enter a directory may change what S3 creates there. Tokens limit access to a drive, and S3 has no user ids.
const fileMode, dirMode = 0o666, 0o777

func (g *Gateway) newBucket(ctx context.Context, client *fuseclient.Client, subtree string) *bucket {
	b := &bucket{g: g, ctx: ctx, client: client}
	b.Tree = pathfs.New(client, pathfs.Options{Subtree: subtree, FileMode: fileMode, MakeParent: b.makeImplied, Log: g.cfg.Log})
	return b
}

// absent reports whether the directory is missing. The bucket is then empty, and has no session.
func (b *bucket) absent() bool { return b.client == nil }

// openBucket creates a missing directory only for a write.
func (r *request) openBucket(name string, write bool) (*bucket, error) {
	var b *bucket
	claims, err := r.claimsFor(name)
	if err == nil && write && claims.Mode == meta.ReadOnly {
		return nil, denied("These credentials are read-only.")
	}
	// A renamed directory takes three attempts: to discard the session, to create the path, and to find it.
	for attempt := 0; attempt < 3 && b == nil && (err == nil || attempt > 0 && errs.Is(err, errs.Stale)); attempt++ {
		b, err = r.attach(claims, write)
	}
	if err == nil {
		b.name, b.claims = name, claims
	} else if isMissing(err) {
		err = apiError(http.StatusNotFound, "NoSuchBucket",
			"The drive does not exist, or the path of these credentials is not a directory. Create drives with `agentdrive drive create`.")
	}
	return b, err
}

// attach takes a session from the pool. It discards one that has ended, or whose directory is no
// longer at its path, and fails with errs.Stale.
func (r *request) attach(claims capability.Claims, write bool) (*bucket, error) {
	want, err := r.g.currentRoot(r.ctx, claims)
	if err != nil {
		return nil, err
	}
	absent := want == 0 && !write
	if absent { // the servers still have to check the token
		claims.Mode = meta.ReadOnly
	}
	s, err := r.g.sessions.acquire(r.ctx, claims)
	if absent && isMissing(err) {
		return r.g.newBucket(r.ctx, nil, claims.Path), nil
	} else if err != nil {
		return nil, err
	}
	b := r.g.newBucket(r.ctx, s.client, claims.Path)
	if b.root, err = b.Stat(r.ctx, s.client.RootIno()); err != nil || b.root.Ino != want {
		r.g.sessions.release(s, r.ctx.Err() != nil)
		return nil, cmp.Or[error](r.ctx.Err(), errs.E("", errs.Stale, "", err))
	}
	r.cleanup = append(r.cleanup, func() { r.g.sessions.release(s, true) }, b.Release)
	return b, nil
}

// currentRoot resolves the path of claims, or returns 0. Their own session would follow a renamed directory.
func (g *Gateway) currentRoot(ctx context.Context, claims capability.Claims) (meta.Ino, error) {
	if claims.Path == "/" {
		return meta.RootIno, nil
	}
	var attr meta.Attr
	err := g.inDrive(ctx, claims, func(b *bucket) (err error) {
		if attr, err = b.Resolve(ctx, claims.Path); isMissing(err) {
			attr, err = meta.Attr{}, nil
		}
		return err
	})
	return attr.Ino, err
}

// inDrive calls read with the whole drive of claims. It fails with errs.Stale if its session had ended.
func (g *Gateway) inDrive(ctx context.Context, claims capability.Claims, read func(*bucket) error) error {
	s, err := g.sessions.acquire(ctx, capability.Claims{Drive: claims.Drive, Group: claims.Group, Path: "/", Mode: meta.ReadOnly})
	if err != nil {
		return err
	}
	b := g.newBucket(ctx, s.client, "/")
	err = read(b)
	b.Release()
	over := s.client.Over()
	g.sessions.release(s, !over)
	if over {
		return errs.E("", errs.Stale, "", err)
	}
	return err
}

func (r *request) buckets() ([]Bucket, error) {
	if r.key == nil {
		return r.principal.Buckets(r.ctx)
	}
	b, err := r.openBucket(r.key.bucket, false) // it may be revoked
	if err != nil {
		return nil, err
	}
	return []Bucket{{Name: r.key.bucket, Drive: meta.DriveInfo{Created: b.root.Btime}}}, nil
}

func (r *request) ListBuckets(_ context.Context, in s3response.ListBucketsInput) (s3response.ListAllMyBucketsResult, error) {
	out := s3response.ListAllMyBucketsResult{Owner: s3response.CanonicalUser{ID: owner}, Prefix: in.Prefix}
	all, err := r.buckets()
	page := &out.Buckets.Bucket
	for _, b := range slices.SortedFunc(slices.Values(all), func(a, b Bucket) int { return cmp.Compare(a.Name, b.Name) }) {
		if b.Name <= in.ContinuationToken || !strings.HasPrefix(b.Name, in.Prefix) {
			continue
		}
		if n := len(*page); n > 0 && n == int(in.MaxBuckets) {
			out.ContinuationToken = (*page)[n-1].Name
			break
		}
		*page = append(*page, s3response.ListAllMyBucketsEntry{Name: b.Name, CreationDate: timeOf(b.Drive.Created)})
	}
	return out, err
}

func (*request) HeadBucket(context.Context, *s3.HeadBucketInput) (*s3.HeadBucketOutput, error) {
	return &s3.HeadBucketOutput{}, nil
}

func (*request) GetBucketVersioning(context.Context, string) (s3response.GetBucketVersioningOutput, error) {
	return s3response.GetBucketVersioningOutput{}, nil
}

// GetObjectLockConfiguration is called by the library before every write.
func (*request) GetObjectLockConfiguration(context.Context, string) ([]byte, error) {
	return nil, s3err.GetAPIError(s3err.ErrObjectLockConfigurationNotFound)
}
