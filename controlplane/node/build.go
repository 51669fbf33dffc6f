package node

import (
	"context"
	"io"
	"strings"
)

// Builder turns source code into images.
type Builder interface {
	// Build stores the image as b.Image, and under the tag latest, for
	// b.Workspace only. Builds of one workspace must not overlap.
	Build(ctx context.Context, b Build) error
	// RemoveImage removes one tag of a workspace's image. errs.Busy: it is in use.
	RemoveImage(workspace, ref string) error
}

// Build is the input of one build.
type Build struct {
	Workspace string
	Image     string    // KIND/NAME:TAG
	Source    string    // path of a zip archive of the project
	Log       io.Writer // receives the output as it is produced
	Keep      []string  // older images that must not be pruned
}

// PrivateImage is the name under which a host stores a workspace's own image.
func PrivateImage(workspace, ref string) string { return workspace + "@" + ref }

// ImageCandidates lists the stored names that ref can mean in a workspace, in
// order of precedence. It never includes another workspace's images.
func ImageCandidates(workspace, ref string) []string {
	switch {
	case strings.Contains(ref, "@"):
		return nil
	case workspace == "":
		return []string{ref}
	case strings.TrimSuffix(ref, ":latest") == "blaxel/ts-app": // an alias, unless the operator has added such an image
		return []string{ref, "blaxel/node:latest"}
	}
	return []string{PrivateImage(workspace, ref), ref, PrivateImage(workspace, "sandbox/"+ref)}
}

// VisibleImages returns the shared images and a workspace's own, under the names
// that the workspace uses.
func VisibleImages(all []Image, workspace string) []Image {
	var visible []Image
	for _, img := range all {
		img.Reference = strings.TrimPrefix(img.Reference, PrivateImage(workspace, ""))
		if !strings.Contains(img.Reference, "@") {
			visible = append(visible, img)
		}
	}
	return visible
}
