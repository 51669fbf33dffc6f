//go:build linux

package servercmd

import (
	"context"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/roles"
)

type s3Options struct{ roles.S3Config }

func s3Command(in *cli.Input) *cli.Command {
	o := new(s3Options)
	return &cli.Command{
		Name: "s3", Run: o.runS3, Daemon: true, Summary: "serve drives as S3 buckets, without a control plane",
		Help: `Runs until SIGTERM, and accepts the keys of "agentdrive drive s3-key". It needs the cluster key.
It keeps no state, so any number can run behind a load balancer.`,
		Flags: []cli.Flag{
			{Name: "listen", To: cli.AddressVar(&o.Listen), Value: "HOST:PORT", Default: cli.DefaultS3, Help: "address of the endpoint"},
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
			{Name: "tls-cert", To: cli.StringVar(&o.TLSCert), Value: "FILE", Help: "serve HTTPS with this PEM certificate chain"},
			{Name: "tls-key", To: cli.StringVar(&o.TLSKey), Value: "FILE", Help: "private key of --tls-cert"},
			{Name: "metrics", To: cli.AddressVar(&o.Metrics), Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			in.LogLevelFlag(),
		},
		Examples: []cli.Example{{Line: "agentdrive s3 --listen 10.0.0.5:7402 --servers ms1:7001 --key /etc/agentdrive.key"}},
	}
}

func (o *s3Options) runS3(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	if (o.TLSCert == "") != (o.TLSKey == "") {
		return cli.Usage("TLS needs both --tls-cert and --tls-key")
	}
	if o.Servers, err = cli.AwaitServers(ctx, in); err != nil {
		return err
	}
	if o.Key, err = cli.ClusterKey(in); err != nil {
		return err
	}
	o.Log, o.LogLevel, o.LogFormat = a.Stderr, in.LogLevel, a.LogFormat()
	return a.S3(ctx, o.S3Config)
}
