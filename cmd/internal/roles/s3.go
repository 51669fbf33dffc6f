package roles

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"agentdrive/cmd/internal/plane"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

// s3Drain is how long a stopping S3 endpoint waits for its requests.
const s3Drain = 10 * time.Second

// S3Config configures an S3 endpoint without a control plane.
type S3Config struct {
	Listen          string
	Servers         []string // metaservers
	Key             *trust.Key
	TLSCert, TLSKey string // files; "" for plain HTTP
	Metrics         string // address, or ""
	Log             io.Writer
	LogLevel        string
	LogFormat       string
}

// S3 runs an S3 endpoint until ctx ends.
func (r Runner) S3(ctx context.Context, c S3Config) error {
	log, err := logger(c.Log, c.LogFormat, c.LogLevel)
	if err != nil {
		return err
	}
	reg := r.registry("s3")
	gateway, err := s3gateway.New(s3gateway.Config{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Metrics: reg, Log: log})
	if err != nil {
		return err
	}
	defer gateway.Close()
	if c.Metrics != "" {
		l, err := listenMetrics(c.Metrics)
		if err != nil {
			return err
		}
		defer serveMetrics(reg, l, log)()
	}
	l, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return errs.E("", errs.Busy, "", err).WithHint("choose another address with --listen")
	}
	defer l.Close()
	if c.TLSCert != "" {
		config, err := plane.TLSConfig(c.TLSCert, c.TLSKey, func(err error) { log.Warn("cannot reload the TLS certificate", "err", err) })
		if err != nil {
			return err
		}
		l = tls.NewListener(l, config)
	}
	server := &http.Server{
		Handler: gateway, ReadHeaderTimeout: 30 * time.Second, IdleTimeout: 2 * time.Minute,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(l) }()
	log.Info("S3 endpoint started", "address", l.Addr().String())
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), s3Drain)
	defer cancel()
	if server.Shutdown(drain) != nil {
		return server.Close()
	}
	return nil
}
