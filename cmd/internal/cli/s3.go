//go:build linux

package cli

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"

	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
)

const (
	defaultS3 = "127.0.0.1:7402"
	// s3Region is not one of AWS, for some of which boto3 presigns with Signature Version 2.
	s3Region = "auto"
)

type s3Options struct{ roles.S3Config }

func s3Command(in *Input) *Command {
	o := new(s3Options)
	return &Command{
		Name: "s3", Run: o.runS3, Daemon: true, Summary: "serve drives as S3 buckets, without a control plane",
		Help: `Runs until SIGTERM, and accepts the keys of "agentdrive drive s3-key". It needs the cluster key.
It keeps no state, so any number can run behind a load balancer.`,
		Flags: []Flag{
			{Name: "listen", To: addressVar(&o.Listen), Value: "HOST:PORT", Default: defaultS3, Help: "address of the endpoint"},
			in.dataFlag(), in.serversFlag(), in.keyFlag(),
			{Name: "tls-cert", To: stringVar(&o.TLSCert), Value: "FILE", Help: "serve HTTPS with this PEM certificate chain"},
			{Name: "tls-key", To: stringVar(&o.TLSKey), Value: "FILE", Help: "private key of --tls-cert"},
			{Name: "metrics", To: addressVar(&o.Metrics), Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			in.logLevelFlag(),
		},
		Examples: []Example{{"agentdrive s3 --listen 10.0.0.5:7402 --servers ms1:7001 --key /etc/agentdrive.key", ""}},
	}
}

func (o *s3Options) runS3(ctx context.Context, a *App, in *Input) (err error) {
	if (o.TLSCert == "") != (o.TLSKey == "") {
		return usage("TLS needs both --tls-cert and --tls-key")
	}
	if o.Servers, err = servers(in); err != nil {
		return err
	}
	if o.Key, err = clusterKey(in); err != nil {
		return err
	}
	o.Log, o.LogLevel, o.LogFormat = a.Stderr, in.logLevel, a.logFormat()
	return a.S3(ctx, o.S3Config)
}

type s3KeyOptions struct {
	tokenOptions
	endpoint, format string
}

func s3KeyCommand(in *Input) *Command {
	o := new(s3KeyOptions)
	return &Command{
		Name: "drive s3-key", Run: o.runS3Key, Summary: "create S3 credentials for a drive or subtree",
		Args: []Arg{{Name: "NAME", Help: "name of the drive, or DRIVE@SNAPSHOT"}},
		Help: `Prints the endpoint and a key as AWS_* variables for eval, or as the settings of a client. The bucket has the
name of the drive, or DRIVE.SNAPSHOT, and object keys are relative to --path.
Revoke the key with "agentdrive token revoke".`,
		Flags: []Flag{
			in.dataFlag(), in.serversFlag(), in.keyFlag(),
			{Name: "path", To: stringVar(&o.path), Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree that the key grants access to"},
			{Name: "read-only", To: boolVar(&o.readOnly), NoEnv: true, Help: "allow reading only"},
			{Name: "append-only", To: boolVar(&o.appendOnly), NoEnv: true, Help: "allow reading and adding objects, but not replacing or deleting them"},
			{Name: "expires", To: durationVar(&o.expires), Value: "TIME", NoEnv: true, Help: "key lifetime, such as 24h or 7d (default: unlimited)"},
			{Name: "labels", To: stringVar(&o.labels), Value: "NAME=VALUE,...", NoEnv: true, Help: "labels for revoking the key later"},
			{
				Name: "endpoint", To: stringVar(&o.endpoint), Value: "URL", NoEnv: true,
				Help: "endpoint to print (default: the local control plane's; without one, or with --servers, http://" + defaultS3 + ")",
			},
			{
				Name: "format", To: choiceVar(&o.format, slices.Sorted(maps.Keys(s3Formats))...), Value: "CLIENT", Default: "env", NoEnv: true,
				Help: "settings to print: env, rclone, duckdb, delta-rs or terraform",
			},
			in.timeoutFlag("the servers"),
		},
		Examples: []Example{{"agentdrive drive s3-key demo --path /results --read-only --expires 7d", ""}, {"agentdrive drive s3-key demo --format rclone", ""}},
	}
}

func (o *s3KeyOptions) runS3Key(ctx context.Context, a *App, in *Input) error {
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
		a.note("the bucket is s3://%s; revoke the key with: agentdrive token revoke %s --id %s", bucket, in.Args[0], key.ID)
		return a.result(out, "%s", out.settings(o.format))
	})
}

func (o *s3KeyOptions) findEndpoint(in *Input) (string, error) {
	if endpoint := strings.TrimSuffix(o.endpoint, "/"); endpoint != "" {
		u, err := url.Parse(endpoint)
		if err != nil || endpoint != "http://"+u.Host && endpoint != "https://"+u.Host || strings.ContainsAny(endpoint, `'"`) {
			return "", usage("--endpoint %s is not valid; use a form like https://s3.example.org", o.endpoint)
		}
		return endpoint, nil
	}
	if in.servers == nil {
		d, err := dataDir(in)
		if err != nil {
			return "", err
		}
		if c, err := plane.In(d).Load(); !errs.Is(err, errs.NotExist) {
			return cmp.Or(c.GatewayURL, "http://"+c.Gateway), err
		}
	}
	return "http://" + defaultS3, nil
}

func bucketName(drive string) string { return strings.ReplaceAll(drive, "@", ".") }
