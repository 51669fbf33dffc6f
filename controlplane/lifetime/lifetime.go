// Package lifetime tells when the control plane will delete a fork. It reads the control plane's records, so that
// an operator's command line gets the answer also while no control plane runs.
//
// This package is not a supported API.
package lifetime

import (
	"context"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Lifetime is zero for a drive that stays until somebody deletes it.
type Lifetime struct {
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	EndsWith  string    `json:"ends_with,omitempty"` // a workload, such as sandbox/coder
}

// Of returns the lifetime of the drive whose record has these fields.
func Of(m kernel.Meta, expires time.Time, kept bool) Lifetime {
	isOwnFork := strings.HasPrefix(m.CreatedBy, "sandbox/") || strings.HasPrefix(m.CreatedBy, "job/")
	if isOwnFork && expires.IsZero() && !kept {
		return Lifetime{EndsWith: m.CreatedBy}
	}
	return Lifetime{ExpiresAt: expires}
}

// The fields that this package reads of the records of the drive service.
type (
	spec struct {
		Expires time.Time `json:"expires"`
		Kept    bool      `json:"kept"`
	}
	status struct {
		Drive meta.DriveID `json:"drive"`
	}
)

// Read returns the lifetimes of the drives whose WORKSPACE/NAME starts with prefix.
func Read(ctx context.Context, records kernel.Records, prefix string) (map[meta.DriveID]Lifetime, error) {
	all := map[meta.DriveID]Lifetime{}
	return all, kernel.NewCollection[spec, status](records, "drive").EachWithPrefix(ctx, prefix, func(r *kernel.Resource[spec, status]) error {
		all[r.Status.Drive] = Of(r.Meta, r.Spec.Expires, r.Spec.Kept)
		return nil
	})
}

// ReadOne is Read for one name.
func ReadOne(ctx context.Context, records kernel.Records, workspace, name string) (map[meta.DriveID]Lifetime, error) {
	r, err := kernel.NewCollection[spec, status](records, "drive").Get(ctx, workspace, name)
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return map[meta.DriveID]Lifetime{r.Status.Drive: Of(r.Meta, r.Spec.Expires, r.Spec.Kept)}, nil
}
