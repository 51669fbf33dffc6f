//go:build linux

package tokencmd

import (
	"context"
	"path"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

type tokenOptions struct {
	path, id, labels     string
	readOnly, appendOnly bool
	expires              time.Duration
}

func tokenCommands(in *cli.Input) []*cli.Command {
	o := new(tokenOptions)
	drive := []cli.Arg{{Name: "DRIVE", Help: "name of the drive"}}
	timeout := in.TimeoutFlag("the servers")
	return []*cli.Command{
		{
			Name: "token create", Run: o.runTokenCreate, Summary: "create a token for mounting a drive or subtree", Args: drive,
			Help: "Prints a token that allows mounting one subtree of one drive until it expires or is revoked. " +
				"It grants no other access. A mount stops working when its token expires.",
			Flags: []cli.Flag{
				in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
				{Name: "path", To: cli.StringVar(&o.path), Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree that the token grants access to"},
				{Name: "read-only", To: cli.BoolVar(&o.readOnly), NoEnv: true, Help: "allow reading only"},
				{Name: "append-only", To: cli.BoolVar(&o.appendOnly), NoEnv: true, Help: cli.AppendOnlyHelp},
				{Name: "expires", To: cli.DurationVar(&o.expires), Value: "TIME", NoEnv: true, Help: "token lifetime, such as 24h or 7d (default: unlimited)"},
				{Name: "labels", To: cli.StringVar(&o.labels), Value: "NAME=VALUE,...", NoEnv: true, Help: "labels for revoking the token later"},
				timeout,
			},
			Examples: []cli.Example{
				{Line: "agentdrive token create demo --path /projects/alpha --expires 24h --labels agent=7 >alpha.token"},
				{Line: "agentdrive mount demo /mnt/alpha --servers ms1:7001 --token-file alpha.token", Does: "on a host without the key"},
			},
		},
		{
			Name: "token revoke", Run: o.runTokenRevoke, Summary: "revoke tokens and disconnect their mounts", Args: drive,
			Help: "Processes with files open on those mounts get errors immediately. Tokens created later are not affected, even if they have the same labels.",
			Flags: []cli.Flag{
				in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
				{Name: "id", To: cli.StringVar(&o.id), Value: "ID", NoEnv: true, Help: `revoke the token with this ID, as shown by "token create --json", or this S3 access key`},
				{Name: "labels", To: cli.StringVar(&o.labels), Value: "NAME=VALUE,...", NoEnv: true, Help: "revoke tokens that have all of these labels"},
				timeout,
			},
			Examples: []cli.Example{{Line: "agentdrive token revoke demo --labels agent=7"}},
		},
	}
}

// parseLabels reads NAME=VALUE,...
func (o *tokenOptions) parseLabels() (map[string]string, error) {
	text := o.labels
	if text == "" {
		return nil, nil
	}
	out := map[string]string{}
	for part := range strings.SplitSeq(text, ",") {
		name, value, ok := strings.Cut(strings.TrimSpace(part), "=")
		if !ok || name == "" {
			return nil, cli.Usage("--labels contains %q, but each entry must be NAME=VALUE", part)
		}
		out[name] = value
	}
	return out, nil
}

func (o *tokenOptions) runTokenCreate(ctx context.Context, a *cli.App, in *cli.Input) error {
	return o.withClaims(ctx, a, in, func(key *trust.Key, k capability.Claims) error { return tellToken(a, key, k) })
}

// withClaims calls issue with the cluster key and the claims that the flags ask for.
func (o *tokenOptions) withClaims(ctx context.Context, a *cli.App, in *cli.Input, issue func(*trust.Key, capability.Claims) error) error {
	k := capability.Claims{Path: path.Clean(o.path), Mode: cli.ModeOf(o.readOnly, o.appendOnly)}
	if d := o.expires; d != 0 {
		k.Expires = time.Now().Add(d).Unix()
	}
	var err error
	if k.Labels, err = o.parseLabels(); err != nil {
		return err
	}
	key, err := cli.ClusterKey(in)
	if err != nil {
		return err
	}
	if key == nil {
		return cli.Usage("creating a token requires the cluster key").WithHint("pass the key file with --key")
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		d, err := c.Drive(ctx, in.Args[0])
		if err != nil {
			return err
		}
		k.Drive, k.Group = meta.DriveID(d.ID), d.Group
		if k.Drive.IsSnapshot() {
			k.Mode = meta.ReadOnly
		}
		return issue(key, k)
	})
}

func tellToken(a *cli.App, key *trust.Key, k capability.Claims) error {
	token, err := capability.Sign(key, k)
	if err != nil {
		return err
	}
	if k, _, err = capability.Parse(token); err != nil {
		return err
	}
	return a.Result(map[string]any{"token": token, "id": k.ID.String(), "expires": k.Expires}, "%s", token)
}

func (o *tokenOptions) runTokenRevoke(ctx context.Context, a *cli.App, in *cli.Input) error {
	var which meta.Tokens
	var err error
	if which.Labels, err = o.parseLabels(); err != nil {
		return err
	}
	if s3gateway.IsKey(o.id) {
		var bucket string
		if which.ID, bucket, err = s3gateway.KeyID(o.id); err != nil {
			return cli.Usage("--id: %v", err)
		} else if bucket != bucketName(in.Args[0]) {
			return cli.Usage("the key is for the bucket %q; name its drive or snapshot", bucket)
		}
	} else if err := which.ID.UnmarshalText([]byte(o.id)); err != nil {
		return cli.Usage("--id: %v", err)
	}
	if which.ID == (meta.TokenID{}) && len(which.Labels) == 0 {
		return cli.Usage("`agentdrive token revoke` needs --id or --labels").WithHint(cli.SeeHelp("token revoke"))
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		n, err := c.Revoke(ctx, in.Args[0], which)
		if err != nil {
			return err
		}
		return a.Result(map[string]int{"ended": n}, "%s disconnected", display.Plural(uint64(n), "mount"))
	})
}
