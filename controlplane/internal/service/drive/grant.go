package drive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Workload is something that runs and may want drives.
type Workload struct {
	ID        string // unique for ever; that of its node.Spec
	Workspace string
	Type      string // sandbox, agent, ...
	Name      string
	Region    string
	Labels    map[string]string
}

// labels returns the labels that permissions match: the workload's own, and its workspace, type and name.
func (w Workload) labels() map[string]string {
	all := map[string]string{}
	maps.Copy(all, w.Labels)
	all["blaxel-workspace"], all["blaxel-type"], all["blaxel-name"] = w.Workspace, w.Type, w.Name
	return all
}

// Workloads looks up running workloads.
type Workloads interface {
	// Find returns the present state of the workload with a node.Spec, or errs.NotExist.
	Find(ctx context.Context, s node.Spec) (Workload, error)
	// Running lists the running workloads of a workspace.
	Running(ctx context.Context, workspace string) ([]Workload, error)
}

// Tokens gives out capabilities for the servers of drives.
type Tokens interface {
	// Issue makes a token for the subtree path of a drive and remembers nothing.
	Issue(d meta.DriveInfo, path string, mode meta.MountMode, bearer string) (string, error)
	// Revoke invalidates all tokens for the drive that were issued to bearer until now.
	Revoke(ctx context.Context, d meta.DriveInfo, bearer string) error
}

// Grant implements node.Granter.
func (s *Service) Grant(ctx context.Context, spec node.Spec, m node.DriveMount) (node.Grant, error) {
	for {
		w, r, err := s.parties(ctx, spec, m.Drive)
		if err != nil {
			return node.Grant{}, err
		}
		g, err := s.grant(ctx, w, r, m)
		if err != nil {
			return g, err
		}
		// A change of permissions or labels is stored first, and revokes tokens afterwards. If the drive
		// and the labels are still unchanged, any such revocation is yet to come, and will cover this token.
		now, same, err := s.parties(ctx, spec, m.Drive)
		if err != nil {
			return node.Grant{}, err
		}
		if same.Generation == r.Generation && same.UID == r.UID && maps.Equal(now.Labels, w.Labels) {
			// A new fork has few revocations, and each sandbox may have its own.
			if isNewFork := r.Status.Origin.Drive != 0 && time.Since(r.Meta.CreatedAt) < pruneInterval; s.PruneOnGrant && !isNewFork {
				s.pruneRevocations(ctx, r)
			}
			return g, nil
		}
	}
}

// parties finds a workload and the drive that it wants.
func (s *Service) parties(ctx context.Context, spec node.Spec, drive string) (Workload, *resource, error) {
	w, err := s.Workloads.Find(ctx, spec)
	if err != nil {
		return w, nil, err
	}
	drive, _, _ = meta.SplitSnapshot(drive)
	r, err := s.get(ctx, w.Workspace, drive)
	return w, r, err
}

func (s *Service) grant(ctx context.Context, w Workload, r *resource, m node.DriveMount) (node.Grant, error) {
	a, err := s.accessOf(w, r, access{path: cmp.Or(m.DrivePath, "/"), mode: meta.ReadOnly})
	if err != nil {
		return node.Grant{}, err
	}
	d := s.info(r)
	if _, snapshot, ok := meta.SplitSnapshot(m.Drive); ok { // a revocation for the drive covers its snapshots
		a.mode = meta.ReadOnly
		if d, err = s.Cluster.Find(ctx, d.Name+"@"+snapshot); err != nil {
			return node.Grant{}, err
		}
	}
	token, err := s.issue(d, a, w)
	if err != nil {
		return node.Grant{}, err
	}
	return node.Grant{Drive: d.Name, Path: a.path, Mode: a.mode, Token: token}, nil
}

// namedTokens are Tokens that can also carry meta.LabelWorkload.
type namedTokens interface {
	IssueNamed(d meta.DriveInfo, path string, mode meta.MountMode, bearer, name string) (string, error)
}

func (s *Service) issue(d meta.DriveInfo, a access, w Workload) (string, error) {
	if named, ok := s.Tokens.(namedTokens); ok {
		return named.IssueNamed(d, a.path, a.mode, w.ID, w.Type+"/"+w.Name)
	}
	return s.Tokens.Issue(d, a.path, a.mode, w.ID)
}

// withdraw revokes the tokens of each workload and account to which the drive's new permissions
// (Spec.Permissions) allow less than the permissions still in force (Status.Permissions).
func (s *Service) withdraw(ctx context.Context, r *resource) error {
	if reflect.DeepEqual(r.Spec.Permissions, r.Status.Permissions) {
		return nil
	}
	running, err := s.Workloads.Running(ctx, r.Workspace)
	if err != nil {
		return err
	}
	for _, w := range running {
		if decide(r.Spec.Permissions, w.labels()).narrower(decide(r.Status.Permissions, w.labels())) {
			if err := s.Tokens.Revoke(ctx, s.info(r), w.ID); err != nil {
				return err
			}
		}
	}
	s.pruneRevocations(ctx, r)
	return errors.Join(s.overlays.withdraw(ctx, r, running...), s.withdrawFromAccounts(ctx, r))
}

// Relabeled revokes a workload's tokens for each drive on which its new labels allow less than
// the labels in before. w has the new labels.
func (s *Service) Relabeled(ctx context.Context, w Workload, before map[string]string) error {
	old := w
	old.Labels = before
	allowLess := func(rules []Permission) bool { return decide(rules, w.labels()).narrower(decide(rules, old.labels())) }
	if some, err := s.mayHaveRules(ctx, w.Workspace, allowLess); !some {
		return err
	}
	return s.Drives.Each(ctx, w.Workspace, func(r *resource) error {
		if allowLess(r.Spec.Permissions) {
			defer s.pruneRevocations(ctx, r)
			return errors.Join(s.Tokens.Revoke(ctx, s.info(r), w.ID), s.overlays.withdraw(ctx, r, w))
		}
		return nil
	})
}

// info is the drive of the cluster behind r.
func (s *Service) info(r *resource) meta.DriveInfo {
	return meta.DriveInfo{ID: r.Status.Drive, Group: r.Status.Group, Name: s.ClusterName(r.Workspace, r.Name)}
}

// Find returns the cluster's drive behind a name in a workspace, or errs.NotExist.
func (s *Service) Find(ctx context.Context, workspace, name string) (meta.DriveInfo, error) {
	r, err := s.get(ctx, workspace, name)
	if err != nil {
		return meta.DriveInfo{}, err
	}
	return s.located(ctx, r)
}

// located is info with the drive's present group. Calls about one drive find that by themselves.
func (s *Service) located(ctx context.Context, r *resource) (meta.DriveInfo, error) {
	d := s.info(r)
	if s.Meta == nil {
		return d, nil
	}
	var listed meta.DriveInfo
	err := s.Meta.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: d.Name}, &listed)
	if err == nil && listed.ID == d.ID {
		d.Group = listed.Group
	} else if errs.Is(err, errs.NotExist) {
		err = nil
	}
	return d, err
}
