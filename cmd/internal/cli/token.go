//go:build linux

package cli

import (
	"context"
	"path"
	"path/filepath"
	"strings"
	"time"

	"agentdrive/cmd/internal/cluster"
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

type keyOptions struct {
	replaces string

	replacesGiven bool
}

func keyCommand(in *Input) *Command {
	o := new(keyOptions)
	return &Command{
		Name: "key", Run: o.runKey, Summary: "generate the key file for a new multi-host cluster, or to rotate a key",
		Help: `Copy the file to every server and to the hosts from which you administer the cluster. Keep it
secret: it grants full access to all data. "agentdrive up" generates its own key.

"agentdrive cluster rotate-key" replaces the key of a running cluster. To end a leaked key with all its mounts
at once, create the new one with --replaces, unmount everything, stop all servers and start them with the new file.`,
		Flags: []Flag{{
			Name: "replaces", To: stringVar(&o.replaces), Given: &o.replacesGiven, Value: "FILE",
			NoEnv: true, Help: "the current key file of the cluster whose key is to be rotated",
		}},
		Args: []Arg{{Name: "FILE", Help: "file to create; it must not exist"}},
		Examples: []Example{
			{"agentdrive key /etc/agentdrive.key", "then start the servers with --key /etc/agentdrive.key"},
		},
	}
}

func (o *keyOptions) runKey(_ context.Context, a *App, in *Input) error {
	file, err := filepath.Abs(in.Args[0])
	if err != nil {
		return usage("FILE: %v", err)
	}
	key := trust.New()
	if o.replacesGiven {
		old, err := trust.Load(o.replaces)
		if err != nil {
			return err
		}
		key = old.Successor()
	}
	if err := cluster.WriteKey(file, key); err != nil {
		return err
	}
	return a.result(map[string]string{"key": file}, "wrote a new key to %s; keep it secret, and keep a copy on another host", file)
}

func tokenCommands(in *Input) []*Command {
	o := new(tokenOptions)
	drive := []Arg{{Name: "DRIVE", Help: "name of the drive"}}
	timeout := in.timeoutFlag("the servers")
	return []*Command{
		{
			Name: "token create", Run: o.runTokenCreate, Summary: "create a token for mounting a drive or subtree", Args: drive,
			Help: "Prints a token that allows mounting one subtree of one drive until it expires or is revoked. " +
				"It grants no other access. A mount stops working when its token expires.",
			Flags: []Flag{
				in.dataFlag(), in.serversFlag(), in.keyFlag(),
				{Name: "path", To: stringVar(&o.path), Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree that the token grants access to"},
				{Name: "read-only", To: boolVar(&o.readOnly), NoEnv: true, Help: "allow reading only"},
				{Name: "append-only", To: boolVar(&o.appendOnly), NoEnv: true, Help: appendOnlyHelp},
				{Name: "expires", To: durationVar(&o.expires), Value: "TIME", NoEnv: true, Help: "token lifetime, such as 24h or 7d (default: unlimited)"},
				{Name: "labels", To: stringVar(&o.labels), Value: "NAME=VALUE,...", NoEnv: true, Help: "labels for revoking the token later"},
				timeout,
			},
			Examples: []Example{
				{"agentdrive token create demo --path /projects/alpha --expires 24h --labels agent=7 >alpha.token", ""},
				{"agentdrive mount demo /mnt/alpha --servers ms1:7001 --token-file alpha.token", "on a host without the key"},
			},
		},
		{
			Name: "token revoke", Run: o.runTokenRevoke, Summary: "revoke tokens and disconnect their mounts", Args: drive,
			Help: "Processes with files open on those mounts get errors immediately. Tokens created later are not affected, even if they have the same labels.",
			Flags: []Flag{
				in.dataFlag(), in.serversFlag(), in.keyFlag(),
				{Name: "id", To: stringVar(&o.id), Value: "ID", NoEnv: true, Help: `revoke the token with this ID, as shown by "token create --json", or this S3 access key`},
				{Name: "labels", To: stringVar(&o.labels), Value: "NAME=VALUE,...", NoEnv: true, Help: "revoke tokens that have all of these labels"},
				timeout,
			},
			Examples: []Example{{"agentdrive token revoke demo --labels agent=7", ""}},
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
	for _, part := range strings.Split(text, ",") {
		name, value, ok := strings.Cut(strings.TrimSpace(part), "=")
		if !ok || name == "" {
			return nil, usage("--labels contains %q, but each entry must be NAME=VALUE", part)
		}
		out[name] = value
	}
	return out, nil
}

func (o *tokenOptions) runTokenCreate(ctx context.Context, a *App, in *Input) error {
	return o.withClaims(ctx, a, in, a.tellToken)
}

// withClaims calls issue with the cluster key and the claims that the flags ask for.
func (o *tokenOptions) withClaims(ctx context.Context, a *App, in *Input, issue func(*trust.Key, capability.Claims) error) error {
	k := capability.Claims{Path: path.Clean(o.path), Mode: modeOf(o.readOnly, o.appendOnly)}
	if d := o.expires; d != 0 {
		k.Expires = time.Now().Add(d).Unix()
	}
	var err error
	if k.Labels, err = o.parseLabels(); err != nil {
		return err
	}
	key, err := clusterKey(in)
	if err != nil {
		return err
	}
	if key == nil {
		return usage("creating a token requires the cluster key").WithHint("pass the key file with --key")
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	return a.withCluster(in, func(c Cluster) error {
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

func (a *App) tellToken(key *trust.Key, k capability.Claims) error {
	token, err := capability.Sign(key, k)
	if err != nil {
		return err
	}
	if k, _, err = capability.Parse(token); err != nil {
		return err
	}
	return a.result(map[string]any{"token": token, "id": k.ID.String(), "expires": k.Expires}, "%s", token)
}

func (o *tokenOptions) runTokenRevoke(ctx context.Context, a *App, in *Input) error {
	var which meta.Tokens
	var err error
	if which.Labels, err = o.parseLabels(); err != nil {
		return err
	}
	if s3gateway.IsKey(o.id) {
		var bucket string
		if which.ID, bucket, err = s3gateway.KeyID(o.id); err != nil {
			return usage("--id: %v", err)
		} else if bucket != bucketName(in.Args[0]) {
			return usage("the key is for the bucket %q; name its drive or snapshot", bucket)
		}
	} else if err := which.ID.UnmarshalText([]byte(o.id)); err != nil {
		return usage("--id: %v", err)
	}
	if which.ID == (meta.TokenID{}) && len(which.Labels) == 0 {
		return usage("`agentdrive token revoke` needs --id or --labels").WithHint(seeHelp(find("token revoke")))
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	return a.withCluster(in, func(c Cluster) error {
		n, err := c.Revoke(ctx, in.Args[0], which)
		if err != nil {
			return err
		}
		return a.result(map[string]int{"ended": n}, "%s disconnected", plural(uint64(n), "mount"))
	})
}
