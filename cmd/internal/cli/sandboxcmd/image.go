//go:build linux

package sandboxcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/image"
	"agentdrive/internal/errs"
)

type imageOptions struct {
	as, username string
}

func imageCommands(in *cli.Input) []*cli.Command {
	o := new(imageOptions)
	return []*cli.Command{
		{
			Name: "image build-base", Run: runImageBuildBase, NewData: true, Summary: "build the base images",
			Help: `Builds blaxel/base-image, blaxel/py-app and blaxel/node from Debian packages, so no container
registry is needed. Node.js 22 comes from conda-forge; if that or PyPI is unavailable, Debian's older one is used.
With names, builds those images instead; blaxel/nextjs also needs an npm registry. ` +
				`Requires root and mmdebstrap. Existing images are kept; to rebuild one, remove it first with "image rm".`,
			Args:  []cli.Arg{{Name: "NAME", Optional: true, Many: true, Help: "blaxel/jupyter-server or blaxel/nextjs"}},
			Flags: []cli.Flag{in.DataFlag()},
		},
		{
			Name: "image import", Run: runImageImport, NewData: true, Summary: "import an OCI image",
			Help: `Accepts an OCI layout, as a directory or tar archive, or the output of "docker save".
Replaces an image of the same name; running sandboxes keep the old one.`,
			Args: []cli.Arg{
				{Name: "NAME", Help: "image name, such as my-app or my-app:v2"},
				{Name: "SOURCE", Help: "directory or tar"},
			}, Flags: []cli.Flag{in.DataFlag()},
			Examples: []cli.Example{{Line: "docker save my-app | gzip >my-app.tar.gz && agentdrive image import my-app my-app.tar.gz"}},
		},
		{
			Name: "image pull", Run: o.runImagePull, NewData: true, Summary: "pull an image from a registry",
			Help: `Makes the image available to all workspaces. Without --username, uses the credentials saved by
"docker login" or "buildah login".`,
			Args: []cli.Arg{{Name: "IMAGE", Help: "[REGISTRY/]NAME[:TAG][@DIGEST]"}},
			Flags: []cli.Flag{
				in.DataFlag(),
				{Name: "as", To: cli.StringVar(&o.as), Value: "NAME", NoEnv: true, Help: "local name (default: IMAGE without its digest)"},
				{Name: "username", To: cli.StringVar(&o.username), Value: "USER", NoEnv: true, Help: "log in as this user, with the password from standard input"},
			},
			Examples: []cli.Example{{Line: "agentdrive image pull registry.example.org/team/app:v2 --as app --username ci <password.txt"}},
		},
		{
			Name: "image push", Run: runImagePush, NewData: true, Summary: "push an image to a registry",
			Help: `Uses the credentials saved by "docker login" or "buildah login". A Kubernetes cluster takes its
images from a registry.`,
			Args: []cli.Arg{{Name: "NAME", Help: "name of the image"}, {Name: "DESTINATION", Help: "REGISTRY/NAME[:TAG]"}}, Flags: []cli.Flag{in.DataFlag()},
			Examples: []cli.Example{{Line: "agentdrive image push blaxel/base-image registry.example.org/agentdrive/base:1"}},
		},
		{Name: "image list", Run: runImageList, NewData: true, Summary: "list images", Flags: []cli.Flag{in.DataFlag()}},
		{
			Name: "image rm", Run: runImageRemove, NewData: true, Summary: "remove an image",
			Help: "Its disk space is freed once no sandbox uses it.",
			Args: []cli.Arg{{Name: "NAME", Help: "name of the image"}}, Flags: []cli.Flag{in.DataFlag()},
		},
	}
}

// imageInfo is an image in the output of the commands.
type imageInfo struct {
	Name    string    `json:"name"`
	Digest  string    `json:"digest"`
	Bytes   int64     `json:"bytes"`
	Created time.Time `json:"created"`
}

func infoOf(i node.Image) imageInfo { return imageInfo{i.Reference, i.Digest, i.Size, i.Created} }

// images opens the images of the data directory. The control plane need not
// run; it sees what changes.
func images(in *cli.Input) (*image.Store, error) {
	d, err := cli.OperatorDir(in)
	if err != nil {
		return nil, err
	}
	return openImages(in, d)
}

// openImages may be the first use of the data directory.
func openImages(in *cli.Input, d cluster.Dir) (*image.Store, error) {
	_ = in.HideFromGit(string(d)) // image.Open reports a directory that cannot be written
	return image.Open(d.Images())
}

func runImageBuildBase(ctx context.Context, a *cli.App, in *cli.Input) error {
	s, err := images(in)
	if err != nil {
		return err
	}
	begin := time.Now()
	made, err := buildImages(ctx, s, in, func(line string) { a.Note("%s", line) })
	if err != nil {
		return err
	}
	took := time.Since(begin)
	out, lines := []imageInfo{}, []string{}
	for _, i := range made {
		out = append(out, infoOf(i))
		lines = append(lines, fmt.Sprintf("image %s, %s", i.Reference, display.Size(uint64(i.Size))))
	}
	lines = append(lines, fmt.Sprintf("ready after %.1f s", took.Seconds()))
	return a.Result(map[string]any{"images": out, "seconds": took.Seconds()}, "%s", strings.Join(lines, "\n"))
}

func buildImages(ctx context.Context, s *image.Store, in *cli.Input, progress image.Progress) (made []node.Image, err error) {
	d, err := cli.OperatorDir(in)
	if err != nil {
		return nil, err
	}
	settings, err := builder.LoadSettings(string(d))
	if err != nil {
		return nil, err
	}
	mirrors := image.Mirrors{Env: settings.Env, CABundle: settings.CABundle(), Apt: settings.AptMirror}
	if len(in.Args) == 0 {
		return s.BuildBaseFrom(ctx, mirrors, progress)
	}
	for _, name := range in.Args {
		img, err := s.BuildTemplate(ctx, name, mirrors, progress)
		if err != nil {
			return nil, err
		}
		made = append(made, img)
	}
	return made, nil
}

func runImageImport(ctx context.Context, a *cli.App, in *cli.Input) error {
	s, err := images(in)
	if err != nil {
		return err
	}
	source, err := filepath.Abs(in.Args[1])
	if err != nil {
		return errs.E("", errs.Usage, "SOURCE", err)
	}
	i, err := s.Import(ctx, in.Args[0], source, func(line string) { a.Note("%s", line) })
	if err != nil {
		return err
	}
	return a.Result(infoOf(i), "image %s imported, %s", i.Reference, display.Size(uint64(i.Size)))
}

// login is a keychain with one set of credentials.
type login struct{ authn.Basic }

func (l *login) Resolve(authn.Resource) (authn.Authenticator, error) { return &l.Basic, nil }

func (o *imageOptions) runImagePull(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.OperatorDir(in)
	if err != nil {
		return err
	}
	s, err := openImages(in, d)
	if err != nil {
		return err
	}
	settings, err := builder.LoadSettings(string(d))
	if err != nil {
		return err
	}
	from := image.Registries{Transport: settings.Transport(), Keychain: authn.DefaultKeychain}
	if user := o.username; user != "" {
		a.Note("reading the password from standard input")
		password, err := io.ReadAll(io.LimitReader(a.Stdin, 64<<10))
		if err != nil {
			return errs.E("", errs.IO, "standard input", err)
		}
		from.Keychain = &login{authn.Basic{Username: user, Password: strings.TrimRight(string(password), "\r\n")}}
	}
	name, _, _ := strings.Cut(in.Args[0], "@")
	i, err := s.Pull(ctx, cmp.Or(o.as, name), in.Args[0], from, func(line string) { a.Note("%s", line) })
	if err != nil {
		return err
	}
	return a.Result(infoOf(i), "image %s pulled, %s", i.Reference, display.Size(uint64(i.Size)))
}

func runImagePush(ctx context.Context, a *cli.App, in *cli.Input) error {
	s, err := images(in)
	if err != nil {
		return err
	}
	settings, err := builder.LoadSettings(in.Data)
	if err != nil {
		return err
	}
	pushed, err := s.Push(ctx, in.Args[0], in.Args[1], image.Registries{Transport: settings.Transport(), Keychain: authn.DefaultKeychain})
	if err != nil {
		return err
	}
	return a.Result(map[string]string{"pushed": pushed}, "%s", pushed)
}

func runImageList(ctx context.Context, a *cli.App, in *cli.Input) error {
	s, err := images(in)
	if err != nil {
		return err
	}
	all, err := s.Images(ctx)
	if err != nil {
		return err
	}
	if a.JSON {
		out := []imageInfo{}
		for _, i := range all {
			out = append(out, infoOf(i))
		}
		return a.Result(map[string][]imageInfo{"images": out}, "")
	}
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "IMAGE\tSIZE\tCREATED")
	for _, i := range all {
		fmt.Fprintf(w, "%s\t%s\t%s\n", i.Reference, display.Size(uint64(i.Size)), i.Created.Local().Format(time.DateTime))
	}
	if err := w.Flush(); err != nil {
		return errs.E("", errs.IO, "standard output", err)
	}
	return nil
}

func runImageRemove(_ context.Context, a *cli.App, in *cli.Input) error {
	s, err := images(in)
	if err != nil {
		return err
	}
	if err := s.Remove(in.Args[0]); err != nil {
		return err
	}
	return a.Result(map[string]string{"removed": in.Args[0]}, "image %s removed", in.Args[0])
}
