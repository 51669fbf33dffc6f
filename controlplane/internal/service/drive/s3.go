package drive

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// S3 is the endpoint that serves each drive as a bucket.
type S3 struct {
	// Endpoint returns its URL for a client that reached the API at base.
	Endpoint  func(base string) string
	Directory *identity.Directory
}

// PublicState is where a drive can be reached.
type PublicState struct {
	S3URL string `json:"s3Url,omitempty" doc:"The S3 endpoint, a slash, and the drive's bucket"`
}

func (e *S3) stateOf(req *api.Request, r *resource) PublicState {
	if e == nil {
		return PublicState{}
	}
	return PublicState{S3URL: e.Endpoint(req.Base) + "/" + r.Name}
}

func (s *Service) bucketToken(ctx context.Context, req *api.Request, r *resource) (string, error) {
	if err := s.authorize(ctx, req, r, toDescribe); err != nil {
		return "", err
	}
	if s.S3 == nil {
		return s.Issuer.DriveToken(r.Workspace, r.Name, req.Base, identity.AccessLife)
	}
	return s.S3.Directory.BucketToken(ctx, req.Principal, identity.Bucket{Name: r.Name, UID: r.UID}, req.Base)
}

// S3Caller is who sends an S3 request.
type S3Caller struct {
	identity.Principal
	Only identity.Bucket // set if the credential is for one drive
}

// BucketAccess is what a caller may do with a drive.
type BucketAccess struct {
	Name  string // of the bucket
	Drive meta.DriveInfo
	Path  string
	Mode  meta.MountMode
}

// OpenBucket applies a drive's current permissions. errs.NotExist, errs.Access.
func (s *Service) OpenBucket(ctx context.Context, who S3Caller, name string) (BucketAccess, error) {
	r, err := s.get(ctx, who.Workspace, name)
	if err != nil {
		return BucketAccess{}, err
	}
	return s.bucketAccess(ctx, who, r)
}

// Buckets lists the drives that a caller may use.
func (s *Service) Buckets(ctx context.Context, who S3Caller) (list []BucketAccess, _ error) {
	if err := s.sync(ctx, who.Workspace, ""); err != nil {
		return nil, err
	}
	err := s.Drives.Each(ctx, who.Workspace, func(r *resource) error {
		if r.Status.Drive == 0 { // its permissions are not known yet
			return nil
		}
		b, err := s.bucketAccess(ctx, who, r)
		if errs.Is(err, errs.Access) {
			return nil
		}
		b.Drive.Created = r.Meta.CreatedAt.UnixNano()
		list = append(list, b)
		return err
	})
	return list, err
}

func (s *Service) bucketAccess(ctx context.Context, who S3Caller, r *resource) (BucketAccess, error) {
	if who.Only.Name != "" && who.Only.UID != r.UID {
		return BucketAccess{}, errs.E("", errs.Access, "the token is for another drive", nil)
	}
	w, err := asWorkload(ctx, s.Workloads, who.Principal, r)
	if err != nil {
		return BucketAccess{}, err
	}
	a, err := s.accessOf(w, r, toDescribe)
	return BucketAccess{Name: r.Name, Drive: s.info(r), Path: a.path, Mode: a.mode}, err
}
