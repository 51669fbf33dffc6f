package csi

import (
	"context"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// A fork has all files of its drive, also if the source's pods see only a subtree. So a copy
// is made only if that subtree is known, and the copy is confined to it.

// subtreeOf returns the drivePath of the drive with a volume ID. errs.Refused: it must not be copied.
func (d *driver) subtreeOf(ctx context.Context, id string) (string, error) {
	t, err := parseID(id)
	if err != nil || t.drive == "" {
		return "", err
	}
	paths, err := d.publishedPaths(ctx, id)
	if err != nil {
		return "", err
	}
	r, err := d.checkProvisioned(ctx, t)
	switch {
	case err == nil:
	case errs.Is(err, errs.NotExist) && !t.alias && (d.kubernetes == nil || generatedName.MatchString(t.drive)):
		// The claim of an old snapshot, which was deleted.
	case !errs.Is(err, errs.Refused) && !errs.Is(err, errs.NotExist):
		return "", err
	case slices.Equal(paths, []string{"/"}):
		return "/", nil
	default:
		return "", errNoCopy(id, "it was not provisioned, and is not known to show the whole drive")
	}
	if r.Path != "" && !slices.Contains(paths, r.Path) {
		paths = append(paths, r.Path)
	}
	switch len(paths) {
	case 0:
		return "/", nil
	case 1:
		return paths[0], nil
	}
	return "", errNoCopy(id, "PersistentVolumes use that handle for different subtrees")
}

// publishedPaths returns the distinct drivePaths of the PersistentVolumes with a volume ID.
func (d *driver) publishedPaths(ctx context.Context, id string) (paths []string, _ error) {
	all, err := d.kubernetes.withHandle(ctx, id)
	for _, pv := range all {
		path, err := drivePath(pv.Spec.CSI.VolumeAttributes)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths, err
}

func errNoCopy(id, why string) error {
	return errs.E("", errs.Refused, id+" cannot be the source of a snapshot or claim: "+why, nil).
		WithHint("keep one PersistentVolume with that handle, for the whole drive; or copy the files in a pod, or use `agentdrive drive fork` and write a PersistentVolume for the fork")
}

// narrower returns the source's path or that in the parameters of a storage class, whichever is inside the other.
func narrower(source string, parameters map[string]string) (string, error) {
	inside := func(dir, top string) bool { return top == "/" || strings.HasPrefix(dir+"/", top+"/") }
	class, err := drivePath(parameters)
	switch {
	case err != nil || inside(class, source):
		return class, err
	case inside(source, class):
		return source, nil
	}
	return "", errs.Invalidf("the drivePath %.80q is outside the source's, %.80q; use the storage class of the source", class, source)
}
