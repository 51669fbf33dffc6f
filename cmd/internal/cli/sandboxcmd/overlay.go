package sandboxcmd

import (
	"context"
	"fmt"
	"net/http"
	"net/url"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// overlayOptions are the flags of `sandbox create` that stand for labels.
type overlayOptions struct {
	source  cli.Pairs
	sizeMiB int
	warm    bool
}

func (o *overlayOptions) flags() []cli.Flag {
	return []cli.Flag{
		{
			Name: "drive-overlay", To: cli.PairsVar(&o.source, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
			Help: "show DRIVE or DRIVE@SNAPSHOT at DIR, at the speed of a local disk; changes are private until `sandbox commit`",
		},
		{Name: "overlay-size", To: cli.MebibytesVar(&o.sizeMiB), Value: "SIZE", NoEnv: true, Help: "limit the overlay's changes on the host's disk (default: 10G)"},
		{Name: "overlay-warm", To: cli.BoolVar(&o.warm), NoEnv: true, Help: "first read the overlay's base into the host's cache"},
	}
}

func (o *overlayOptions) labels() (labels cli.Pairs, _ error) {
	if len(o.source) > 1 {
		return nil, cli.Usage("a sandbox can have one overlay; use --drive-fork for further drives")
	}
	for _, s := range o.source {
		labels = append(labels, cli.Pairs{{Name: node.OverlayLabel, Value: s.Name + "=" + s.Value}}...)
	}
	if o.sizeMiB != 0 {
		labels = append(labels, cli.Pairs{{Name: node.OverlaySizeLabel, Value: fmt.Sprint(o.sizeMiB, "MiB")}}...)
	}
	if o.warm {
		labels = append(labels, cli.Pairs{{Name: node.OverlayWarmLabel, Value: "true"}}...)
	}
	return labels, nil
}

// checkOverlay refuses a sandbox that existed without the overlay, or whose control plane has ignored the label.
func checkOverlay(want, got *workload.Resource) error {
	source := want.Metadata.Labels[node.OverlayLabel]
	switch {
	case source == "":
	case got.Metadata.Labels[node.OverlayLabel] != source:
		return errs.E("", errs.Exist, fmt.Sprintf("sandbox %s already exists without this overlay", got.Metadata.Name), nil).WithHint("delete the sandbox first")
	case got.Overlay == nil:
		return errs.E("", errs.Version, fmt.Sprintf("sandbox %s has no overlay, because the control plane is too old", got.Metadata.Name), nil).
			WithHint("delete the sandbox, and use --drive-fork or upgrade the cluster")
	}
	return nil
}

// commitRequest is the body of POST /sandboxes/NAME/commit.
type commitRequest struct {
	As                 string            `json:"as,omitempty"`
	TTL                string            `json:"ttl,omitempty"`
	Labels             map[string]string `json:"labels,omitempty"`
	Path               string            `json:"path,omitempty"`
	Exclude            []string          `json:"exclude,omitempty"`
	Gitignore          bool              `json:"gitignore,omitempty"`
	ExcludeGitPrograms bool              `json:"excludeGitPrograms,omitempty"`
}

type commitOptions struct {
	commitRequest
	label cli.Pairs
}

func commitCommand(in *cli.Input) *cli.Command {
	o, timeout := new(commitOptions), in.TimeoutFlag("the commit")
	timeout.Default = "10m" // the control plane's limit
	return &cli.Command{
		Name: "sandbox commit", Run: o.run, Summary: "write the changes of a sandbox's overlay into a fork",
		Args: []cli.Arg{{Name: "NAME", Help: "name of the sandbox"}},
		Help: `Pauses the sandbox meanwhile. The first commit creates a fork of the overlay's base, which gets all of the
changes or none. A later commit advances that fork, and is refused if somebody else has changed the fork.`,
		Flags: []cli.Flag{
			in.DataFlag(),
			{Name: "as", To: cli.StringVar(&o.As), Value: "FORK", NoEnv: true, Help: "name of the fork (default: that of the last commit, or NAME)"},
			{Name: "path", To: cli.StringVar(&o.Path), Value: "PATH", NoEnv: true, Help: "commit only this file or directory of the drive"},
			{Name: "exclude", To: cli.ListVar(&o.Exclude), Value: "PATTERN", NoEnv: true, Help: "leave out what this line of a .gitignore would match"},
			{Name: "gitignore", To: cli.BoolVar(&o.Gitignore), NoEnv: true, Help: "leave out what the overlay's .gitignore files match"},
			{Name: "exclude-git-programs", To: cli.BoolVar(&o.ExcludeGitPrograms), NoEnv: true, Help: "leave out hooks and other changes that can make git run a program"},
			{Name: "ttl", To: cli.StringVar(&o.TTL), Value: "TIME", NoEnv: true, Help: "delete the fork after this time, such as 30m, 24h or 2w"},
			{Name: "label", Short: "l", To: cli.PairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true, Help: "set a label of the fork (repeatable)"},
			timeout,
		},
		Examples: []cli.Example{
			{Line: "agentdrive sandbox commit try-1 --as try-1"},
			{Line: "agentdrive sandbox commit try-1 --gitignore", Does: "without node_modules and other ignored files"},
		},
	}
}

func (o *commitOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	o.Labels = o.label.AsMap()
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var reply struct {
			Fork, Warning                     string
			Created                           bool
			Added, Modified, Removed, LeftOut uint64
		}
		if err := c.Call(ctx, http.MethodPost, "/sandboxes/"+url.PathEscape(in.Args[0])+"/commit", o.commitRequest, &reply); err != nil {
			return err
		}
		if reply.Warning != "" {
			a.Note("warning: %s", reply.Warning)
		}
		text := fmt.Sprintf("committed to drive %s: %d added, %d modified, %d removed", reply.Fork, reply.Added, reply.Modified, reply.Removed)
		if reply.LeftOut > 0 {
			text += fmt.Sprintf(", %d left out", reply.LeftOut)
		}
		return a.Result(struct {
			Fork     string `json:"fork"`
			Created  bool   `json:"created"`
			Added    uint64 `json:"added"`
			Modified uint64 `json:"modified"`
			Removed  uint64 `json:"removed"`
			LeftOut  uint64 `json:"left_out"`
		}{reply.Fork, reply.Created, reply.Added, reply.Modified, reply.Removed, reply.LeftOut}, "%s", text)
	})
}

// tellOverlayEnd says what has become of the overlay of a sandbox that was deleted.
func tellOverlayEnd(ctx context.Context, a *cli.App, c *plane.Client, deleted workload.Resource) {
	switch o, name := deleted.Overlay, deleted.Metadata.Name; {
	case o == nil:
	// The reply to the deletion may have come before the commit.
	case o.Discarded, o.CommitTo != "" && errs.Is(c.Call(ctx, http.MethodGet, "/drives/"+o.CommitTo, nil, nil), errs.NotExist): // also with --json
		fmt.Fprintf(a.Stderr, "warning: discarded the uncommitted changes of sandbox %s in %s\n", name, o.MountPath)
	case o.CommitTo != "":
		a.Note("sandbox %s has committed its changes in %s to drive %s", name, o.MountPath, o.CommitTo)
	}
}
