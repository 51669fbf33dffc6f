package guest

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Run serves a sandbox until ctx ends or SIGTERM or SIGINT comes; then the
// processes are asked to end, those that do not within Config.Grace are killed,
// and Run returns nil. The image's command runs beside the API; its end ends
// nothing else. Other signals go to the processes. As the first process
// of its PID namespace it also buries orphans.
func Run(ctx context.Context, cfg Config) error {
	ctx, stop := signal.NotifyContext(ctx, unix.SIGTERM, unix.SIGINT)
	defer stop()
	h, err := NewHandler(cfg)
	if err != nil {
		return cfg.refuse(err)
	}
	h.claimVolumes()
	if cfg.Listen, err = cfg.insideAddress(os.Getenv(portVariable)); err != nil {
		return cfg.refuse(err)
	}
	listeners, err := listen(cfg)
	if err != nil {
		return err
	}
	background, end := context.WithCancel(context.Background())
	defer end()
	for _, d := range cfg.Doors {
		err = errors.Join(err, d.open(background))
	}
	if err == nil {
		err = cfg.refuse(h.startWork(background))
	}
	if err != nil {
		for _, l := range listeners {
			l.Close()
		}
		return err
	}
	h.awaitReadyPort(ctx)
	cfg.Handover.confirm()
	server := &http.Server{Handler: h, ReadHeaderTimeout: 30 * time.Second}
	failed := make(chan error, len(listeners))
	for _, l := range listeners {
		go func() { failed <- server.Serve(l) }()
	}
	if os.Getpid() == 1 {
		go h.children.Reap(background)
	}
	go h.forward(background)

	select {
	case <-ctx.Done():
		err = nil
	case err = <-failed:
		err = errs.E("guest.serve", errs.IO, "", err)
	}
	h.Close(context.Background())
	lastOutput, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	_ = server.Shutdown(lastOutput) // Close ends the other streams
	if closeErr := server.Close(); err == nil && closeErr != nil {
		err = errs.E("guest.close", errs.IO, "", closeErr)
	}
	return err
}

// refuse returns err, and tells the host of it if image or environment are the
// cause. That comes before the listener is closed, upon which the host looks.
func (c Config) refuse(err error) error {
	if c.Refusals != nil && (errs.Is(err, errs.NotExist) || errs.Is(err, errs.Invalid)) {
		return errors.Join(err, node.Refuse(c.Refusals, err))
	}
	return err
}

// forward passes signals on to the groups of all processes.
func (h *Handler) forward(ctx context.Context) {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2)
	defer signal.Stop(signals)
	for {
		select {
		case <-ctx.Done():
			return
		case sig := <-signals:
			if n, ok := sig.(unix.Signal); ok {
				h.processes.Signal(n)
			}
		}
	}
}

// portVariable moves the API away from its port inside the sandbox, for a workload that needs that port.
const portVariable = "SANDBOX_API_PORT"

// insideAddress returns c.Listen with the chosen port, or "" if the port is 0.
func (c Config) insideAddress(chosen string) (string, error) {
	host, usual, _ := net.SplitHostPort(c.Listen)
	if chosen = strings.TrimSpace(chosen); chosen == "" || chosen == usual || c.Listen == "" {
		return c.Listen, nil
	}
	port, err := strconv.ParseUint(chosen, 10, 16)
	switch {
	case err != nil:
		return "", errs.Invalidf("%s is %.40q, but must be a port, or 0 for none", portVariable, chosen)
	case c.Listener == nil:
		return "", errs.Invalidf("under gVisor the host reaches the sandbox's API on port %s; remove %s", usual, portVariable)
	case port == 0:
		return "", nil
	}
	return net.JoinHostPort(host, chosen), nil
}

// listen opens the configured addresses, all or none.
func listen(cfg Config) (listeners []net.Listener, err error) {
	defer func() {
		if err != nil {
			for _, l := range listeners {
				l.Close()
			}
		}
	}()
	if cfg.Listener != nil {
		listeners = append(listeners, cfg.Listener)
	}
	if cfg.Socket == "" && cfg.Listen == "" && cfg.Listener == nil {
		return nil, errs.E("guest.listen", errs.Usage, "neither a socket nor an address is given", nil)
	}
	if cfg.Socket != "" {
		if err := os.MkdirAll(filepath.Dir(cfg.Socket), 0o755); err != nil {
			return listeners, refused("guest.listen", err)
		}
		if err := os.Remove(cfg.Socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return listeners, refused("guest.listen", err)
		}
		l, err := net.Listen("unix", cfg.Socket)
		if err != nil {
			return listeners, refused("guest.listen", err)
		}
		listeners = append(listeners, l)
	}
	if cfg.Listen != "" {
		l, err := net.Listen("tcp", cfg.Listen)
		if err != nil {
			return listeners, errs.E("guest.listen", errs.Unavailable, "", err).
				WithHint("another server in the image may be using this port")
		}
		listeners = append(listeners, l)
	}
	return listeners, nil
}
