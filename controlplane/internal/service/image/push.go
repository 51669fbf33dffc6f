package image

import (
	"context"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// builtKinds are the resource types for which a workspace builds images.
var builtKinds = []string{kind, "agent", "function", "job"}

// Push asks for an image to be built without deploying it.
type Push struct {
	Name         string `json:"name" required:"true"`
	ResourceType string `json:"resourceType" required:"true" enum:"sandbox,agent,function,job"`
	Generation   string `json:"generation,omitempty" doc:"Sent by clients; has no meaning here"`
	Image        string `json:"image,omitempty" doc:"In the response, the reference that the image will have"`
}

func (s *Service) push(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Push)
	if s.Builds == nil || in.Image != "" || !upload.Requested(req) {
		return nil, api.NotImplemented("images without source code", "upload a Dockerfile that names the image in FROM")
	}
	if err := object.CheckName("image", in.Name); err != nil {
		return nil, err
	}
	id, err := s.Builds.Begin(ctx, req, deploy.Target{Workspace: req.Workspace, Kind: in.ResourceType, Name: in.Name})
	in.Image = in.ResourceType + "/" + in.Name + ":" + id
	return in, err
}

func targetOf(req *api.Request) deploy.Target {
	return deploy.Target{Workspace: req.Workspace, Kind: req.Path["resourceType"], Name: req.Path["imageName"]}
}

// find returns an image with the status of its latest build.
func (s *Service) find(ctx context.Context, t deploy.Target) (Image, error) {
	all, err := s.images(ctx, t.Workspace)
	if err != nil {
		return Image{}, err
	}
	img := Image{Metadata: Metadata{Metadata: object.Metadata{Name: t.Name, Workspace: t.Workspace}, ResourceType: t.Kind}, Spec: Spec{Tags: []Tag{}}}
	if i := slices.IndexFunc(all, func(i Image) bool { return i.Metadata.Name == t.Name && i.Metadata.ResourceType == t.Kind }); i >= 0 {
		img = all[i]
	}
	if s.Builds != nil && slices.Contains(builtKinds, t.Kind) && object.CheckName("image", t.Name) == nil {
		build, err := s.Builds.Status(ctx, t)
		if err != nil && !errs.Is(err, errs.NotExist) {
			return img, err
		}
		if err == nil {
			img.Metadata.Status = build.Phase
		}
	}
	if img.Metadata.Status == "" {
		return img, errs.E("", errs.NotExist, "there is no image "+t.Name+" for "+t.Kind, nil)
	}
	return img, nil
}

// delete removes one tag of a workspace's own image, or all of them.
func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	t, only := targetOf(req), req.Path["tagName"]
	img, err := s.find(ctx, t)
	if err != nil {
		return nil, err
	}
	stored, err := s.Source.Images(ctx)
	if err != nil {
		return nil, err
	}
	removed := 0
	for _, i := range stored {
		if name, tag := split(i.Reference); name == node.PrivateImage(t.Workspace, t.Kind+"/"+t.Name) && (only == "" || only == tag) {
			if err := s.Builder.RemoveImage(t.Workspace, t.Kind+"/"+t.Name+":"+tag); err != nil {
				return nil, err
			}
			removed++
		}
	}
	switch {
	case removed == 0 && (only != "" || len(img.Spec.Tags) > 0):
		return nil, errs.E("", errs.NotExist, "this workspace has built no such image or tag", nil).
			WithHint("the operator removes shared images with `agentdrive image rm`")
	case only == "":
		err = s.Builds.Forget(ctx, t)
	}
	return img, err
}
