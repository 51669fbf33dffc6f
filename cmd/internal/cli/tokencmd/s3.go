//go:build linux

package tokencmd

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
)

// s3Region is not one of AWS, for some of which boto3 presigns with Signature Version 2.
const s3Region = "auto"

type s3KeyOptions struct {
	tokenOptions
	endpoint, format string
}

func s3KeyCommand(in *cli.Input) *cli.Command {
	o := new(s3KeyOptions)
	return &cli.Command{
		Name: "drive s3-key", Run: o.runS3Key, Summary: "create S3 credentials for a drive or subtree",
		Args: []cli.Arg{{Name: "NAME", Help: "name of the drive, or DRIVE@SNAPSHOT"}},
		Help: `Prints the endpoint and a key as AWS_* variables for eval, or as the settings of a client. The bucket has the
name of the drive, or DRIVE.SNAPSHOT, and object keys are relative to --path.
Revoke the key with "agentdrive token revoke".`,
		Flags: []cli.Flag{
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
			{Name: "path", To: cli.StringVar(&o.path), Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree that the key grants access to"},
			{Name: "read-only", To: cli.BoolVar(&o.readOnly), NoEnv: true, Help: "allow reading only"},
			{Name: "append-only", To: cli.BoolVar(&o.appendOnly), NoEnv: true, Help: "allow reading and adding objects, but not replacing or deleting them"},
			{Name: "expires", To: cli.DurationVar(&o.expires), Value: "TIME", NoEnv: true, Help: "key lifetime, such as 24h or 7d (default: unlimited)"},
			{Name: "labels", To: cli.StringVar(&o.labels), Value: "NAME=VALUE,...", NoEnv: true, Help: "labels for revoking the key later"},
			{
				Name: "endpoint", To: cli.StringVar(&o.endpoint), Value: "URL", NoEnv: true,
				Help: "endpoint to print (default: the local control plane's; without one, or with --servers, http://" + cli.DefaultS3 + ")",
			},
			{
				Name: "format", To: cli.ChoiceVar(&o.format, slices.Sorted(maps.Keys(s3Formats))...), Value: "CLIENT", Default: "env", NoEnv: true,
				Help: "settings to print: env, rclone, duckdb, delta-rs or terraform",
			},
			in.TimeoutFlag("the servers"),
		},
		Examples: []cli.Example{{Line: "agentdrive drive s3-key demo --path /results --read-only --expires 7d"}, {Line: "agentdrive drive s3-key demo --format rclone"}},
	}
}

func (o *s3KeyOptions) runS3Key(ctx context.Context, a *cli.App, in *cli.Input) error {
	endpoint, err := o.findEndpoint(in)
	if err != nil {
		return err
	}
	return o.withClaims(ctx, a, in, func(clusterKey *trust.Key, claims capability.Claims) error {
		bucket := bucketName(in.Args[0])
		key, err := s3gateway.NewKey(clusterKey, bucket, claims)
		if err != nil {
			return err
		}
		out := s3Key{endpoint, s3Region, bucket, key.Access, key.Secret, key.ID, claims.Expires}
		a.Note("the bucket is s3://%s; revoke the key with: agentdrive token revoke %s --id %s", bucket, in.Args[0], key.ID)
		return a.Result(out, "%s", out.settings(o.format))
	})
}

func (o *s3KeyOptions) findEndpoint(in *cli.Input) (string, error) {
	if endpoint := strings.TrimSuffix(o.endpoint, "/"); endpoint != "" {
		u, err := url.Parse(endpoint)
		if err != nil || endpoint != "http://"+u.Host && endpoint != "https://"+u.Host || strings.ContainsAny(endpoint, `'"`) {
			return "", cli.Usage("--endpoint %s is not valid; use a form like https://s3.example.org", o.endpoint)
		}
		return endpoint, nil
	}
	if !in.NamesServers() {
		d, err := cli.DataDir(in)
		if err != nil {
			return "", err
		}
		if c, err := plane.In(d).Load(); !errs.Is(err, errs.NotExist) {
			return cmp.Or(c.GatewayURL, "http://"+c.Gateway), err
		}
	}
	return "http://" + cli.DefaultS3, nil
}

func bucketName(drive string) string { return strings.ReplaceAll(drive, "@", ".") }
