// Package s3gateway serves drives as S3 buckets, in path style.
//
// The controllers and signature checks of versitygw implement the protocol, and a request is
// their back end. It works through a session whose token has only the caller's subtree and mode,
// so the servers enforce both. A gateway keeps only caches: see docs/design/decisions/0024-s3-endpoint.md.
//
// This package is not a supported API.
package s3gateway

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/valyala/fasthttp"
	"golang.org/x/sync/semaphore"

	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Config configures a Gateway.
type Config struct {
	Servers     []string // metadata servers
	Network     rpc.Network
	Key         *trust.Key
	Accounts    Accounts      // credentials besides those of NewKey; optional
	MaxSessions int           // default 256; requests wait while that many are in use
	Metrics     *obs.Registry // optional
	Log         *slog.Logger
}

// Accounts is asked on every request. Its methods fail with errs.Refused or errs.Access for
// credentials that are not valid.
type Accounts interface {
	// AccessKey returns the secret and the owner of a key. The signature has not been checked yet.
	AccessKey(ctx context.Context, id string) (secret string, owner Principal, err error)
	// Bearer checks the token of an "Authorization: Bearer" header.
	Bearer(ctx context.Context, token string) (Principal, error)
}

// Principal is an authenticated caller. If it has a method Author() string, that names it in the history of drives,
// and a further method Actor() string names it below that author.
type Principal interface {
	// Buckets lists those that it may use.
	Buckets(ctx context.Context) ([]Bucket, error)
	// Bucket fails with errs.NotExist or errs.Access if it may not use the bucket.
	Bucket(ctx context.Context, name string) (Bucket, error)
}

// Bucket is a principal's access to a drive.
type Bucket struct {
	Name  string
	Drive meta.DriveInfo
	Path  string // the directory to which keys are relative; "" is the root
	Mode  meta.MountMode
}

const (
	blockCache = 64 << 20
	// writeMemory bounds the large buffers of all uploads. Further uploads use small ones.
	writeMemory = 256 << 20
)

// Gateway is an http.Handler. Requests must reach it with their original Host and path.
type Gateway struct {
	cfg        Config
	library    fasthttp.RequestHandler
	sessions   *pool
	admin      *metaclient.Client
	buffers    *semaphore.Weighted // bytes of writeMemory
	preflights *semaphore.Weighted
	hashes     hashes

	requests, failures *obs.Counter
}

// New returns a gateway. It does not contact the servers before the first request.
func New(cfg Config) (*Gateway, error) {
	if cfg.Key == nil {
		return nil, errs.E("", errs.Usage, "the S3 endpoint requires the cluster key", nil).WithHint("pass the key file with --key")
	}
	cfg.Log, cfg.Metrics = cmp.Or(cfg.Log, slog.Default()), cmp.Or(cfg.Metrics, obs.NewRegistry())
	admin, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	if err != nil {
		return nil, err
	}
	sessions, err := newPool(cfg)
	if err != nil {
		return nil, errors.Join(err, admin.Close())
	}
	return &Gateway{
		cfg: cfg, library: newLibrary(), sessions: sessions, admin: admin,
		buffers: semaphore.NewWeighted(writeMemory), preflights: semaphore.NewWeighted(maxPreflights),
		hashes:   hashes{sums: memo[md5Sum]{limit: maxSums}, lengths: memo[int64]{limit: maxLengths}, unfinished: memo[partialMD5]{limit: maxUnfinished}},
		requests: cfg.Metrics.Counter("agentdrive_s3_endpoint_requests_total", "Requests to the S3 endpoint"),
		failures: cfg.Metrics.Counter("agentdrive_s3_endpoint_failures_total", "Requests that failed through a fault of the cluster"),
	}, nil
}

// Counters returns the gateway's metrics.
func (g *Gateway) Counters() (requests, failures *obs.Counter) { return g.requests, g.failures }

// Close ends the sessions. Requests that are still in progress fail.
func (g *Gateway) Close() error { return errors.Join(g.sessions.close(), g.admin.Close()) }
