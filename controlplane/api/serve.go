package api

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"agentdrive/internal/errs"
)

// grace is how long requests may go on when a server ends.
const grace = 10 * time.Second

// Serve serves h on l until ctx ends, lets requests finish for some seconds,
// and cuts off those that do not. It returns nil unless l failed. Requests are
// not bounded in time: some wait, some stream.
func Serve(ctx context.Context, l net.Listener, h http.Handler, log *slog.Logger) error {
	server := &http.Server{
		Handler: h, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(l) }()
	select {
	case err := <-failed:
		return errs.E("http.serve", errs.Unavailable, l.Addr().String(), err)
	case <-ctx.Done():
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
	defer cancel()
	if err := server.Shutdown(end); errors.Is(err, context.DeadlineExceeded) {
		log.Warn("shutdown interrupted requests in flight", "address", l.Addr().String())
		return server.Close()
	} else if err != nil {
		return errs.E("http.serve", errs.IO, "end", err)
	}
	return nil
}
