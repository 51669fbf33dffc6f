// Package image serves the images that a workspace can use: those that it built,
// and the shared ones that the operator manages with `agentdrive image`.
package image

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
)

// Source is who has the images.
type Source interface {
	Images(ctx context.Context) ([]node.Image, error)
}

// Service answers for the images of this host.
type Service struct {
	Source  Source
	Builds  deploy.Builds // nil: there are only shared images
	Builder node.Builder
}

// kind is the resource type of shared images.
const kind = "sandbox"

// Image is a repository with its tags.
type Image struct {
	Metadata Metadata `json:"metadata" required:"true"`
	Spec     Spec     `json:"spec" required:"true"`
}

// Metadata is who and what an image is.
type Metadata struct {
	object.Metadata
	ResourceType   string `json:"resourceType" enum:"sandbox,agent,function,job" doc:"What can be made of it"`
	Status         string `json:"status" enum:"UPLOADING,BUILDING,BUILT,FAILED"`
	LastDeployedAt string `json:"lastDeployedAt,omitempty" readOnly:"true"`
}

// Spec is what an image takes and how it is called.
type Spec struct {
	Size int64 `json:"size" doc:"Bytes on disk; tags that share them count once"`
	Tags []Tag `json:"tags"`
}

// Tag is one version of an image.
type Tag struct {
	Name      string `json:"name"`
	Size      int64  `json:"size" doc:"Bytes on disk"`
	CreatedAt string `json:"createdAt"`
	UpdatedAt string `json:"updatedAt"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodGet, Path: "/images", ID: "ListImages",
			Doc: "List what sandboxes can be made of.", Reply: Image{}, Paged: api.BareArray, Do: s.list,
		},
		{
			Method: http.MethodGet, Path: "/images/{resourceType}/{imageName}", ID: "GetImage",
			Doc: "Get an image. A slash in its name is written %2F.", Reply: Image{}, Do: s.get,
		},
		{
			Method: http.MethodPost, Path: "/images", ID: "CreateImage", Doc: "Build an image from uploaded source code.",
			Query: []api.Param{upload.Param}, Body: Push{}, Reply: Push{}, Do: s.push,
		},
		{
			Method: http.MethodDelete, Path: "/images/{resourceType}/{imageName}", ID: "DeleteImage",
			Doc: "Delete an image that the workspace built.", Reply: Image{}, Do: s.delete,
		},
		{
			Method: http.MethodDelete, Path: "/images/{resourceType}/{imageName}/tags/{tagName}",
			ID: "DeleteImageTag", Doc: "Delete one tag of an image.", Reply: Image{}, Do: s.delete,
		},
	}
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	return s.images(ctx, req.Workspace)
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	return s.find(ctx, targetOf(req))
}

// images groups what the host has by name, in order.
func (s *Service) images(ctx context.Context, workspace string) ([]Image, error) {
	have, err := s.Source.Images(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(have, func(a, b node.Image) int { return cmp.Compare(a.Reference, b.Reference) })
	all := []Image{}
	counted := map[string]bool{}
	for _, h := range have {
		name, tag := split(h.Reference)
		resourceType := kind
		if own, ok := strings.CutPrefix(name, node.PrivateImage(workspace, "")); ok {
			if prefix, rest, _ := strings.Cut(own, "/"); slices.Contains(builtKinds, prefix) {
				resourceType, own = prefix, rest
			}
			name = own
		} else if strings.Contains(name, "@") {
			continue // another workspace's
		}
		made := h.Created.UTC().Format(time.RFC3339)
		if n := len(all); n == 0 || all[n-1].Metadata.Name != name || all[n-1].Metadata.ResourceType != resourceType {
			all = append(all, Image{Metadata: Metadata{
				Metadata:     object.Metadata{Name: name, DisplayName: name, Workspace: workspace, CreatedAt: made, UpdatedAt: made},
				ResourceType: resourceType, Status: "BUILT",
			}})
			clear(counted)
		}
		i := &all[len(all)-1]
		i.Spec.Tags = append(i.Spec.Tags, Tag{Name: tag, Size: h.Size, CreatedAt: made, UpdatedAt: made})
		i.Metadata.CreatedAt, i.Metadata.UpdatedAt = min(i.Metadata.CreatedAt, made), max(i.Metadata.UpdatedAt, made)
		if !counted[h.Digest] {
			counted[h.Digest] = true
			i.Spec.Size += h.Size
		}
	}
	return all, nil
}

// split takes a reference apart. A colon before a slash belongs to a port.
func split(ref string) (name, tag string) {
	if i := strings.LastIndexByte(ref, ':'); i > strings.LastIndexByte(ref, '/') {
		return ref[:i], ref[i+1:]
	}
	return ref, "latest"
}
