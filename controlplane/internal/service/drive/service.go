// Package drive offers drives to users of the platform: names in workspaces,
// labels, and permissions for workloads. See DESIGN.md.
package drive

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Service is the service of drives. Safe for concurrent use; set the fields
// before. It is the kernel.Reconciler of its resources, and a kernel.Loop must
// run for them.
type Service struct {
	Drives  *kernel.Collection[Stored, State] // of kind "drive"
	Cluster Cluster
	Regions region.Regions
	// Workspace is the one whose drives have the same names in the cluster: it
	// shows drives that were made there.
	Workspace string
	Tokens    Tokens // capabilities for the servers of drives
	Issuer    Issuer // tokens for users
	Workloads Workloads
	// FindWorkspace returns errs.NotExist for an unknown workspace. Without it, the
	// default workspace does not show drives with "--" in their name.
	FindWorkspace func(ctx context.Context, name string) error
	// Meta serves snapshots and forks; nil turns them off. It needs DeletedParents, which
	// keeps the records of deleted drives for forks that had not inherited from them yet.
	Meta           *metaclient.Client
	DeletedParents *kernel.Collection[Stored, State]
	S3             *S3              // nil if there is no endpoint
	Link           *fuseclient.Link // reads files for exports to git; nil turns them off
	// PruneOnGrant is for hosts that revoke the tokens of every workload that ends.
	PruneOnGrant bool

	pruned  recentDrives
	rules   knownRules
	forking keylock.Locks[string] // by cluster name, the planned forks that are being made

	indexing   sync.Once
	copies     sync.Map              // workspace -> *clusterDrives
	refreshing keylock.Locks[string] // by workspace

	merges   keyedMerges
	overlays *Overlays // set by NewOverlays
}

// Issuer signs tokens that name a drive; identity.Directory does.
type Issuer interface {
	DriveToken(workspace, drive, issuer string, ttl time.Duration) (string, error)
	PublicKeys() []identity.PublicKey
}

// Stored is what users want of a drive.
type Stored struct {
	Region      string       `json:"region"`
	Size        uint64       `json:"size,omitempty"` // GiB
	Permissions []Permission `json:"permissions,omitempty"`
	Expires     time.Time    `json:"expires,omitzero"` // when a fork is deleted; its own forks do not inherit that
	Kept        bool         `json:"kept,omitempty"`   // its ttl is never, so it outlives its sandbox; not inherited either
}

// State is what a drive is.
type State struct {
	// Drive is its id in the cluster; 0 until it has been made there.
	Drive meta.DriveID `json:"drive"`
	Group uint32       `json:"group"`
	Size  uint64       `json:"size,omitempty"` // the last Stored.Size that became the quota
	// Permissions are those by which everybody who has the drive may have it:
	// tokens that the present ones do not allow are revoked when they get here.
	Permissions []Permission `json:"permissions,omitempty"`
	Origin      origin       `json:"origin,omitzero"`
	// Awaited is the id of a drive of the command line whose group has not yet said what it inherits. Drive is 0 until then.
	Awaited meta.DriveID `json:"awaited,omitempty"`
	// ForkFrom is the source, in the cluster, of a fork that is only planned.
	ForkFrom string `json:"forkFrom,omitempty"`
}

type resource = kernel.Resource[Stored, State]

// The statuses of a drive. Only a listing shows one that is deploying, whose settings are not known yet.
const (
	deployed  = "DEPLOYED"
	deploying = "DEPLOYING"
)

// get returns a drive as the cluster has it: one that was made there gets a
// resource, one that was deleted there loses it. errs.NotExist.
func (s *Service) get(ctx context.Context, workspace, name string) (*resource, error) {
	if !clusterNameForm().MatchString(name) {
		return nil, missing(name)
	}
	r, err := s.Drives.Get(ctx, workspace, name)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	if err != nil {
		if ours, err := s.owns(ctx, workspace, name); !ours {
			if err != nil {
				return nil, err
			}
			return nil, missing(name)
		}
	}
	if err == nil && r.Status.Drive == 0 { // its creation was interrupted
		return s.build(ctx, r)
	}
	d, ferr := s.Cluster.Find(ctx, s.ClusterName(workspace, name))
	switch {
	case errs.Is(ferr, errs.NotExist):
		if err == nil {
			if err := s.forget(ctx, r); err != nil {
				return nil, err
			}
		}
		return nil, missing(name)
	case ferr != nil:
		return nil, ferr
	case err == nil && r.Status.Drive == d.ID:
		return r, nil
	case err == nil: // deleted and made again behind our back
		if err := s.forget(ctx, r); err != nil {
			return nil, err
		}
	}
	return s.adopt(ctx, workspace, name, d)
}

func missing(name string) error {
	return errs.E("", errs.NotExist, "drive "+name+" not found", nil)
}

// adopt makes the resource of a drive that the cluster has.
func (s *Service) adopt(ctx context.Context, workspace, name string, d meta.DriveInfo) (*resource, error) {
	return s.adoptWith(ctx, workspace, name, d, func(*resource) {})
}

// adoptWith is adopt with settings for the resource.
func (s *Service) adoptWith(ctx context.Context, workspace, name string, d meta.DriveInfo, set func(*resource)) (*resource, error) {
	r := &resource{Workspace: workspace, Name: name, Phase: deployed}
	r.Spec.Region = s.Regions.Default()
	r.Status = State{Drive: d.ID, Group: d.Group}
	r.Backdate(time.Unix(0, d.Created))
	if err := s.inherit(ctx, r); err != nil {
		return nil, err
	}
	set(r)
	err := s.Drives.CreateObserved(ctx, r)
	if errs.Is(err, errs.Exist) { // somebody was faster
		if other, err := s.Drives.Get(ctx, workspace, name); err == nil && other.Status.ForkFrom != "" {
			if _, err := s.resumeFork(ctx, other); err != nil { // a plan has no permissions yet
				return nil, err
			}
		}
		return s.Drives.Update(ctx, workspace, name, func(r *resource) error {
			set(r)
			return nil
		})
	}
	return r, err
}

// build makes the drive that a resource stands for. If a fork has taken the name meanwhile,
// it returns a new resource, so that the fork does not get the permissions of r.
func (s *Service) build(ctx context.Context, r *resource) (*resource, error) {
	if r.Status.ForkFrom != "" {
		return s.resumeFork(ctx, r)
	}
	find := s.Cluster.Ensure
	if r.Status.Awaited != 0 { // it must not come back after a deletion
		find = s.Cluster.Find
	}
	d, err := find(ctx, s.ClusterName(r.Workspace, r.Name))
	if errs.Is(err, errs.NotExist) && r.Status.Awaited != 0 {
		if err := s.Drives.Remove(ctx, r); err != nil {
			return nil, err
		}
		return nil, missing(r.Name)
	} else if err != nil {
		return nil, err
	}
	if ancestors, err := s.ancestors(ctx, d.Name); err != nil {
		return nil, err
	} else if len(ancestors) > 0 {
		if err := s.Drives.Remove(ctx, r); err != nil {
			return nil, err
		}
		return s.adopt(ctx, r.Workspace, r.Name, d)
	}
	r.Status, r.Phase = State{Drive: d.ID, Group: d.Group, Permissions: r.Spec.Permissions}, deployed
	if err := s.applySize(ctx, r); err != nil {
		return nil, err
	}
	return r, s.Drives.Save(ctx, r)
}

// isLost reports whether the cluster has a drive's name, but not its files.
func isLost(err error) bool { return errs.Is(err, errs.Corrupt) }

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Drive)
	name := in.Metadata.Name
	if name == "" {
		return nil, errs.E("", errs.Invalid, "metadata.name is missing", nil)
	}
	r := &resource{Workspace: req.Workspace, Name: name}
	if err := s.apply(in, r, req); err != nil {
		return nil, err
	}
	if err := s.checkFreeName(ctx, req.Workspace, name); err != nil {
		return nil, err
	}
	err := s.Drives.Create(ctx, r)
	if errs.Is(err, errs.Exist) {
		return nil, exists(name)
	}
	if err != nil {
		return nil, err
	}
	if r, err = s.build(ctx, r); err != nil {
		return nil, err // the next look at it goes on
	}
	if r.Status.Origin.Drive != 0 {
		return nil, exists(name)
	}
	return s.render(req, r), nil
}

func exists(name string) error {
	return &api.Problem{Status: http.StatusConflict, Message: "drive " + name + " already exists"}
}

// apply writes a request into a resource.
func (s *Service) apply(in *Drive, r *resource, req *api.Request) (err error) {
	if err := in.Metadata.Check(); err != nil {
		return err
	}
	r.Spec.Size = cmp.Or(in.Spec.Size, r.Spec.Size)
	if in.Spec.Permissions != nil {
		if r.Spec.Permissions, err = normalize(in.Spec.Permissions); err != nil {
			return err
		}
	}
	if in.Spec.Region != "" || r.Spec.Region == "" {
		chosen, err := s.Regions.Choose(in.Spec.Region)
		if err != nil {
			return err
		}
		if r.Spec.Region != "" && !s.Regions.Same(r.Spec.Region, chosen) {
			return errs.E("", errs.Invalid, "cannot change the drive's region from "+r.Spec.Region, nil)
		}
		if r.Spec.Region == "" {
			r.Spec.Region = chosen
		}
	}
	s.rules.note(r)
	in.Metadata.Apply(&r.Meta, req.Principal)
	return applyTTL(in.Spec.TTL, r)
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	name := req.Path["driveName"]
	before, err := s.get(ctx, req.Workspace, name)
	if err != nil {
		return nil, err
	}
	after := *before
	if err := s.apply(req.Body.(*Drive), &after, req); err != nil {
		return nil, err
	}
	if req.Body.(*Drive).Spec.TTL != "" {
		if err := s.checkLifetimesKnown(ctx); err != nil {
			return nil, err
		}
	}
	if !sameInherited(before.Spec, after.Spec) {
		if _, err := s.adoptDescendants(ctx, before); err != nil { // earlier forks inherit the earlier settings
			return nil, err
		}
	}
	changed, err := s.Drives.Update(ctx, req.Workspace, name, func(r *resource) error {
		return s.apply(req.Body.(*Drive), r, req)
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, revokeLimit)
	defer cancel()
	r, err := s.Drives.Wait(ctx, req.Workspace, name, func(r *resource) bool {
		return r.UID != changed.UID || r.Observed >= changed.Generation
	})
	if err != nil {
		return nil, errs.E("", errs.Other, "the new permissions are saved, but some mounts that they forbid have not been revoked yet", err)
	}
	return s.render(req, r), nil
}

// revokeLimit bounds how long a change of permissions waits to be in force.
const revokeLimit = 30 * time.Second

// Reconcile implements kernel.Reconciler: it finishes creations, brings new
// permissions into force, and deletes forks that have expired.
func (s *Service) Reconcile(ctx context.Context, r *resource) (time.Time, error) {
	s.rules.note(r) // they may be a late write of the previous leader
	if r.Status.Drive == 0 {
		_, err := s.build(ctx, r)
		return time.Time{}, err
	}
	next := r.Spec.Expires
	if hasExpired(r) {
		if held, err := s.expire(ctx, r.Workspace, r.Name); !held {
			return time.Time{}, err
		}
		next = time.Now().Add(heldPoll)
	}
	if err := s.withdraw(ctx, r); err != nil {
		return time.Time{}, err
	}
	r.Status.Permissions = r.Spec.Permissions
	return next, s.applySize(ctx, r)
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	name := req.Path["driveName"]
	if err := s.remove(ctx, req.Workspace, name); err != nil {
		return nil, err
	}
	return Deleted{Message: "Drive deleted successfully", Name: name}, nil
}

// remove deletes a drive, also while it is mounted.
func (s *Service) remove(ctx context.Context, workspace, name string) error {
	r, err := s.get(ctx, workspace, name)
	if err != nil && !isLost(err) {
		return err
	}
	err = s.Cluster.Delete(ctx, s.ClusterName(workspace, name))
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	if r == nil { // the next get or listing forgets it
		return nil
	}
	return s.forget(ctx, r)
}
