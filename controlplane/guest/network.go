package guest

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"agentdrive/controlplane/guest/sockets"
	"agentdrive/internal/errs"
)

// monitorPoll is how often monitored processes are looked at: the kernel does
// not tell when a port opens.
const monitorPoll = time.Second

// monitors are the processes whose new ports are told to somebody.
type monitors struct {
	mu      sync.Mutex // guards all
	cancels map[int]context.CancelFunc
	closed  bool
}

// pid reads the process number of a call.
func (c *call) pid() (int, error) {
	pid, err := strconv.Atoi(c.id)
	if err != nil || pid < 1 {
		return 0, errs.E("network", errs.Invalid, "'"+c.id+"' is not a process ID", nil)
	}
	return pid, nil
}

// portsOf lists the sockets of a process; a missing one is 422 here.
func portsOf(pid int) ([]sockets.Socket, error) {
	ports, err := sockets.Of(pid)
	if errs.Is(err, errs.NotExist) {
		err = &failure{status: http.StatusUnprocessableEntity, err: err}
	}
	return ports, err
}

type portList struct {
	Pid   int              `json:"pid"`
	Ports []sockets.Socket `json:"ports"`
}

func (h *Handler) openPorts(c *call) error {
	pid, err := c.pid()
	if err != nil {
		return err
	}
	ports, err := portsOf(pid)
	if err != nil {
		return err
	}
	return c.reply(portList{pid, ports})
}

type monitorRequest struct {
	Callback string `json:"callback"`
}

// monitorPorts calls back for each port that the process opens from now on.
func (h *Handler) monitorPorts(c *call) error {
	pid, err := c.pid()
	if err != nil {
		return err
	}
	var req monitorRequest
	if err := c.body(&req); err != nil {
		return err
	}
	if u, err := url.Parse(req.Callback); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return errs.E("network", errs.Invalid, "the callback must be an http or https address", err)
	}
	open, err := portsOf(pid)
	if err != nil {
		return err
	}
	known := map[int]bool{}
	for _, s := range open {
		known[s.LocalPort] = true
	}
	ctx, cancel := context.WithCancel(context.Background())
	if !h.monitors.set(pid, cancel) {
		return errs.E("network", errs.Unavailable, "the sandbox is shutting down", nil)
	}
	go h.monitor(ctx, pid, known, req.Callback)
	return c.reply(done{Message: "Port monitoring started"})
}

func (h *Handler) stopMonitor(c *call) error {
	pid, err := c.pid()
	if err != nil {
		return err
	}
	h.monitors.set(pid, nil)
	return c.reply(done{Message: "Port monitoring stopped"})
}

// set replaces the monitor of pid. It refuses after close.
func (m *monitors) set(pid int, cancel context.CancelFunc) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.cancels[pid]; old != nil {
		old()
	}
	delete(m.cancels, pid)
	if cancel == nil {
		return true
	}
	if m.closed {
		cancel()
		return false
	}
	if m.cancels == nil {
		m.cancels = map[int]context.CancelFunc{}
	}
	m.cancels[pid] = cancel
	return true
}

func (m *monitors) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	for _, cancel := range m.cancels {
		cancel()
	}
}

// monitor watches a process until it has ended or ctx ends.
func (h *Handler) monitor(ctx context.Context, pid int, known map[int]bool, callback string) {
	tick := time.NewTicker(monitorPoll)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		open, err := sockets.Of(pid)
		if err != nil {
			return // it has ended
		}
		for _, s := range open {
			if known[s.LocalPort] {
				continue
			}
			known[s.LocalPort] = true
			if err := notify(ctx, callback, pid, s.LocalPort); err != nil {
				h.cfg.Log.Warn("port callback failed", "pid", pid, "port", s.LocalPort, "error", err)
			}
		}
	}
}

// notify tells the callback about one port.
func notify(ctx context.Context, callback string, pid, port int) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	body, err := json.Marshal(map[string]int{"pid": pid, "port": port})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, callback, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	return answer.Body.Close()
}
