package image

import (
	"context"
	"io"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/stream"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Push uploads a stored image as one layer, and returns its reference by digest.
func (s *Store) Push(ctx context.Context, ref, destination string, to Registries) (string, error) {
	target, err := name.NewTag(destination)
	if err != nil {
		return "", errs.E("", errs.Invalid, "", err).WithHint("use REGISTRY/NAME[:TAG]")
	}
	stored, file, err := s.Find(ref)
	if err != nil {
		return "", err
	}
	config := &v1.ConfigFile{
		OS: "linux", Architecture: architecture, Created: v1.Time{Time: stored.Created}, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Cmd: stored.Command, WorkingDir: stored.WorkingDir, User: stored.User},
	}
	for _, e := range stored.Env {
		config.Config.Env = append(config.Config.Env, e.Name+"="+e.Value)
	}
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(Export(ctx, file, w)) }()
	img, err := mutate.ConfigFile(empty.Image, config)
	if err == nil {
		img, err = mutate.AppendLayers(img, stream.NewLayer(r))
	}
	if err == nil {
		err = remote.Write(target, img, remote.WithContext(ctx), remote.WithTransport(to.Transport), remote.WithAuthFromKeychain(to.Keychain))
	}
	if err != nil {
		return "", errs.E("", errs.IO, "cannot push "+destination, err)
	}
	digest, err := img.Digest()
	return target.Context().Digest(digest.String()).String(), err
}

// Describe looks up source without downloading its layers. It returns the image
// under the name ref, and source by digest.
func (r Registries) Describe(ctx context.Context, ref, source string) (described node.Image, pinned string, err error) {
	img, err := r.Open(ctx, source)
	if err != nil {
		return described, "", err
	}
	config, err := img.ConfigFile()
	if err != nil {
		return described, "", err
	}
	manifest, err := img.Manifest()
	if err != nil {
		return described, "", err
	}
	digest, err := img.Digest()
	if err != nil {
		return described, "", err
	}
	described = describe(ref, config)
	described.Digest = digest.String()
	for _, layer := range manifest.Layers {
		described.Size += layer.Size
	}
	parsed, _ := name.ParseReference(source) // Open has checked it
	return described, parsed.Context().Digest(digest.String()).String(), nil
}
