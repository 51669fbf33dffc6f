package volumes

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// XattrUnclaimed is on the root directory of a volume from a template, until a sandbox has mounted it for writing.
const XattrUnclaimed = "user.agentdrive.unclaimed"

const (
	maxImages      = 4 // of one template version
	abandonedAfter = 24 * time.Hour
	labelVariant   = "variant"
	labelWarning   = "warning"
)

// Image describes the filesystem of a template version. It is built once for each size and
// variant, as a volume in the version's hidden workspace.
type Image struct {
	Version TemplateVersion
	Variant string // tells apart builders whose results differ
	// Build fills a blank disk, and says what it could not keep.
	Build func(*Disk) (warning string, err error)
}

// Instantiate creates a volume as a fork of an image, and returns the warning of its Build.
// A cluster that cannot fork builds each volume anew.
func (s Templates) Instantiate(ctx context.Context, image Image, ref Ref, m Meta, spec Spec) (v *Volume, warning string, err error) {
	c := s.catalog
	v, err = c.create(ctx, ref, m, spec, func(v *Volume) (*Volume, error) {
		source, err := s.forkImage(ctx, image, v)
		if err != nil {
			return nil, v.explain(err)
		} else if source != nil {
			warning = source.Meta.Labels[labelWarning]
			return c.markReady(ctx, v, func(v *Volume) { v.Status.FilesystemSize = source.Status.FilesystemSize })
		}
		return c.provision(ctx, v, func(d *Disk) (err error) {
			warning, err = image.Build(d)
			return err
		})
	})
	return v, warning, err
}

// forkImage makes v's drive and returns its source, or nil if the cluster cannot fork.
func (s Templates) forkImage(ctx context.Context, image Image, v *Volume) (source *Volume, err error) {
	if ok, err := s.catalog.CanDelegate(ctx); !ok { // both came with cluster version 3
		return nil, err
	}
	for range 3 {
		if source, err = s.findImage(ctx, image, v.Spec.Size); err != nil {
			return nil, err
		}
		_, err = s.catalog.meta.Fork(ctx, source.driveName(), v.driveName())
		if errs.Is(err, errs.Unsupported) { // a chunk server is of an earlier release
			return nil, nil
		} else if !errs.Is(err, errs.NotExist) { // else the image was pruned meanwhile
			break
		}
	}
	return source, err
}

// findImage builds the image if there is none. Concurrent callers may each build one.
func (s Templates) findImage(ctx context.Context, image Image, size uint64) (*Volume, error) {
	c, workspace := s.catalog, HiddenWorkspace(image.Version.ID)
	all, err := c.List(ctx, workspace)
	if err != nil {
		return nil, err
	}
	for _, v := range all {
		if v.Phase == PhaseReady && v.Spec.Size == size && v.Meta.Labels[labelVariant] == image.Variant {
			return v, nil
		}
	}
	ref := Ref{Workspace: workspace, Name: "image-" + strings.ToLower(rand.Text())}
	built, err := c.Create(ctx, ref, Meta{}, Spec{Size: size}, func(d *Disk) error {
		warning, err := image.Build(d)
		if err == nil {
			_, err = c.Update(ctx, ref, 0, func(m *Meta) { m.Labels = map[string]string{labelVariant: image.Variant, labelWarning: warning} })
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return built, s.pruneImages(ctx, image.Version.ID)
}

// pruneImages keeps the newest images of a version, and those that are being built.
func (s Templates) pruneImages(ctx context.Context, id string) error {
	ready := 0
	return s.deleteImages(ctx, id, func(v *Volume) bool {
		if v.Phase != PhaseReady {
			return time.Since(v.Meta.CreatedAt) > abandonedAfter
		}
		ready++
		return ready > maxImages
	})
}

// deleteImages asks about the most recently built image first.
func (s Templates) deleteImages(ctx context.Context, id string, unwanted func(*Volume) bool) error {
	all, err := s.catalog.List(ctx, HiddenWorkspace(id))
	slices.SortFunc(all, func(a, b *Volume) int { return b.Meta.UpdatedAt.Compare(a.Meta.UpdatedAt) })
	for _, v := range all {
		if unwanted(v) {
			_, failure := s.catalog.Delete(ctx, v.Ref, true)
			err = errors.Join(err, ignoreNotExist(failure))
		}
	}
	return err
}
