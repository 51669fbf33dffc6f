package guest

import (
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/guest/process"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	keepAliveTimeout = 600                     // seconds, for keepAlive without a timeout
	fullLogs         = process.DefaultLogLimit // bytes of each stream where logs are what is asked for
	briefLogs        = 64 << 10                // bytes of each stream elsewhere
	endingWait       = 5 * time.Second         // for a process to end before stop and kill answer
	endingPoll       = 5 * time.Millisecond    // for its children to close their output
	portPoll         = 50 * time.Millisecond   // the kernel does not tell when a port opens
	maxStdin         = 16 << 20                // bytes of one write
)

// processRequest is what POST /process takes.
type processRequest struct {
	Command           string            `json:"command" required:"true"`
	Name              string            `json:"name"`
	WorkingDir        string            `json:"workingDir"`
	Env               map[string]string `json:"env"`
	WaitForCompletion bool              `json:"waitForCompletion"`
	Timeout           *int              `json:"timeout" doc:"Seconds, or 0 for none"`
	WaitForPorts      []int             `json:"waitForPorts"`
	RestartOnFailure  bool              `json:"restartOnFailure"`
	MaxRestarts       int               `json:"maxRestarts"`
	KeepAlive         bool              `json:"keepAlive"`
	Stdin             bool              `json:"stdin"`
	User              string            `json:"user" doc:"A name or UID, optionally with :GROUP, as in a Dockerfile"`
}

// processUser returns who runs a command that asks for the named user.
func (h *Handler) processUser(name string) (*process.User, error) {
	if name == "" {
		return h.user, nil
	}
	user, err := process.FindUser(name)
	if err != nil || h.user == nil || h.user.UID == 0 {
		return user, err
	}
	if user.UID != h.user.UID || user.GID != h.user.GID {
		return nil, errs.E("process.start", errs.Access, fmt.Sprintf("%s confines this sandbox's commands to the UID %d", userVariable, h.user.UID), nil).
			WithHint("to choose a user for each command, create the sandbox without that variable and " + enabledVariable)
	}
	return h.user, nil
}

// spec checks a request.
func (h *Handler) spec(r processRequest) (process.Spec, error) {
	s := process.Spec{
		Name: r.Name, Command: r.Command, Dir: h.local(r.WorkingDir), Env: r.Env, KeepAlive: r.KeepAlive,
		Restart: r.RestartOnFailure, MaxRestarts: r.MaxRestarts, Stdin: r.Stdin,
	}
	var err error
	if s.User, err = h.processUser(r.User); errs.Is(err, errs.NotExist) { // 404 would mean that the route is missing
		return s, &failure{status: http.StatusUnprocessableEntity, err: err}
	} else if err != nil {
		return s, err
	}
	seconds := 0
	if r.KeepAlive {
		seconds = keepAliveTimeout
	}
	if r.Timeout != nil {
		seconds = *r.Timeout
	}
	if seconds < 0 {
		return s, errs.E("process.start", errs.Invalid, "the timeout is negative", nil)
	}
	s.Timeout = time.Duration(min(seconds, math.MaxInt32)) * time.Second
	for name, value := range r.Env {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.Contains(value, "\x00") {
			return s, errs.E("process.start", errs.Invalid, fmt.Sprintf("invalid environment variable '%s'", name), nil)
		}
	}
	if i := slices.IndexFunc(r.WaitForPorts, func(p int) bool { return p < 1 || p > 65535 }); i >= 0 {
		return s, errs.E("process.start", errs.Invalid, fmt.Sprintf("%d is not a port", r.WaitForPorts[i]), nil)
	}
	return s, nil
}

// processResponse describes a process as the protocol does.
type processResponse struct {
	Pid              string  `json:"pid"`
	Name             string  `json:"name"`
	Command          string  `json:"command"`
	Status           string  `json:"status"`
	StartedAt        string  `json:"startedAt"`
	CompletedAt      *string `json:"completedAt"` // null in lists, "" elsewhere, while it runs
	ExitCode         int     `json:"exitCode"`
	WorkingDir       string  `json:"workingDir"`
	Stdout           string  `json:"stdout"`
	Stderr           string  `json:"stderr"`
	Logs             string  `json:"logs"` // both, in the order of arrival
	RestartOnFailure bool    `json:"restartOnFailure"`
	MaxRestarts      int     `json:"maxRestarts"`
	RestartCount     int     `json:"restartCount"`
	KeepAlive        bool    `json:"keepAlive"`
	Stdin            bool    `json:"stdin"`
	OutOfMemory      bool    `json:"outOfMemory,omitempty" doc:"It failed after a process of the sandbox was killed for lack of memory"`
}

// present describes p with at most limit bytes of each stream.
func present(p *process.Process, limit int) processResponse {
	i := p.Info()
	r := processResponse{
		Pid: strconv.Itoa(i.Pid), Name: i.Name, Command: i.Command, Status: string(i.Status),
		StartedAt: i.StartedAt.UTC().Format(http.TimeFormat), CompletedAt: new(string), ExitCode: i.ExitCode, WorkingDir: i.Dir,
		Stdout: p.Log().Tail(process.Stdout, limit), Stderr: p.Log().Tail(process.Stderr, limit), Logs: p.Log().Merged(2 * limit),
		RestartOnFailure: i.Restart, MaxRestarts: i.MaxRestarts, RestartCount: i.Restarts, KeepAlive: i.KeepAlive, Stdin: i.Stdin,
		OutOfMemory: i.OutOfMemory,
	}
	if !i.EndedAt.IsZero() {
		*r.CompletedAt = i.EndedAt.UTC().Format(http.TimeFormat)
	}
	return r
}

// execute starts a command and answers at once, when its ports listen, when it
// has ended, or with its output as it comes.
func (h *Handler) execute(c *call) error {
	var req processRequest
	if err := c.body(&req); err != nil {
		return err
	}
	spec, err := h.spec(req)
	if err != nil {
		return err
	}
	var attached <-chan attachedOutput
	if c.r.Header.Get("Accept") == AttachedStream {
		attached = attach(c.r.Context(), &spec)
	}
	p, err := h.processes.Start(spec)
	if errs.Is(err, errs.Exist) {
		return &failure{status: http.StatusBadRequest, err: err}
	}
	// 404 would mean that the route is missing, 413 that the body is too large.
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.TooBig) {
		return &failure{status: http.StatusUnprocessableEntity, err: err}
	}
	if err != nil {
		return err
	}
	if attached != nil {
		h.streamAttached(c, p, attached)
		return nil
	}
	if accept := c.r.Header.Get("Accept"); strings.Contains(accept, "event-stream") || strings.Contains(accept, "ndjson") {
		return h.streamExecution(c, p)
	}
	if err := h.await(c.r.Context(), p, req); err != nil {
		return err
	}
	if req.WaitForCompletion {
		return c.reply(present(p, fullLogs))
	}
	return c.reply(present(p, briefLogs))
}

// await waits for the ports and the completion that req asks for.
func (h *Handler) await(ctx context.Context, p *process.Process, req processRequest) error {
	limit := h.cfg.MaxWait
	if req.WaitForCompletion && req.Timeout != nil && *req.Timeout > 0 {
		limit = p.Info().Timeout + h.cfg.Grace + endingWait // by then the timeout has ended the process
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := h.waitForPorts(ctx, p, req.WaitForPorts); err != nil || !req.WaitForCompletion {
		return err
	}
	select {
	case <-p.Ended():
		if i := p.Info(); i.TimedOut {
			return errs.E("process.wait", errs.Timeout, fmt.Sprintf("process '%s' was killed after its timeout of %v", i.Name, i.Timeout), nil)
		}
		return nil
	case <-ctx.Done():
		return errs.E("process.wait", errs.Timeout,
			fmt.Sprintf("process '%s' (pid %d) is still running after %v", p.Info().Name, p.Info().Pid, limit), nil).
			WithHint("poll it by name, or stream its output; a request with a timeout waits that long")
	}
}

// waitForPorts returns when all ports listen. A process that ended without them
// is an error, unless something that it left in the background may still open
// them.
func (h *Handler) waitForPorts(ctx context.Context, p *process.Process, ports []int) error {
	if len(ports) == 0 {
		return nil
	}
	tick := time.NewTicker(portPoll)
	defer tick.Stop()
	for {
		abandoned := p.Abandoned() // asked first: it may have opened them and ended
		open, err := h.listening(ctx, ports...)
		if err != nil {
			return err
		}
		missing := slices.IndexFunc(ports, func(port int) bool { return !open[port] })
		switch {
		case missing < 0:
			return nil
		case abandoned:
			return errs.E("process.ports", errs.Timeout, fmt.Sprintf("process '%s' exited with code %d and nothing listens on port %d: %s",
				p.Info().Name, p.Info().ExitCode, ports[missing], p.Log().Merged(2000)), nil)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errs.E("process.ports", errs.Timeout, fmt.Sprintf("nothing listens on port %d yet", ports[missing]), nil).
				WithHint(fmt.Sprintf("the process is still running as '%s'", p.Info().Name))
		}
	}
}

// streamExecution sends the output as JSON lines and ends with the result.
func (h *Handler) streamExecution(c *call, p *process.Process) error {
	c.w.Header().Set("Content-Type", "application/x-ndjson")
	out := newStream(c)
	if out.flush() != nil || follow(c.r.Context(), p, &events{stream: out}, h.cfg.ExecKeepalive) != nil {
		return nil // the client is gone; the process goes on
	}
	sendResult(out, present(p, fullLogs))
	return nil
}

func (h *Handler) listProcesses(c *call) error {
	c.w.Header().Set("Content-Type", "application/json")
	out := newStream(c)
	separator := "["
	for _, p := range h.processes.List() { // one at a time: together they may be large
		r := present(p, briefLogs)
		if *r.CompletedAt == "" {
			r.CompletedAt = nil
		}
		if _, err := io.WriteString(out, separator); err != nil {
			return nil // the client is gone
		}
		if err := out.json(r); err != nil {
			return nil
		}
		separator = ","
	}
	if separator == "[" {
		separator = "[]"
	} else {
		separator = "]"
	}
	_, _ = io.WriteString(out, separator+"\n")
	return nil
}

func (h *Handler) getProcess(c *call) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	return c.reply(present(p, briefLogs))
}

// waitProcess answers when the process has ended or ?timeout seconds are over,
// with its state either way.
func (h *Handler) waitProcess(c *call) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	seconds := 0
	if err := (query{c.r.URL.Query()}).number("timeout", int(h.cfg.MaxWait/time.Second), &seconds); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.r.Context(), time.Duration(min(seconds, 3600))*time.Second)
	defer cancel()
	select {
	case <-p.Ended():
	case <-ctx.Done():
	}
	return c.reply(present(p, briefLogs))
}

func (h *Handler) stopProcess(c *call) error {
	return h.endProcess(c, (*process.Process).Stop, "Process stopped successfully")
}

func (h *Handler) killProcess(c *call) error {
	return h.endProcess(c, (*process.Process).Kill, "Process killed successfully")
}

// endProcess answers when the process has ended, so that the client's next
// question finds it so, but does not wait long for one that takes its time.
func (h *Handler) endProcess(c *call, end func(*process.Process) error, message string) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	ended, err := endAndWait(c.r.Context(), p, end)
	if err != nil {
		return err
	}
	if !ended {
		message = "Process was signaled but is still running"
	}
	return c.reply(done{Message: message})
}

func endAndWait(ctx context.Context, p *process.Process, end func(*process.Process) error) (ended bool, err error) {
	if err := end(p); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, endingWait)
	defer cancel()
	select {
	case <-p.Ended():
	case <-ctx.Done():
		return false, nil
	}
	// The shell ends at once, while its children may still clean up.
	for !p.Abandoned() && ctx.Err() == nil {
		_ = retry.Sleep(ctx, endingPoll)
	}
	return true, nil
}

type processLogs struct {
	Stdout string `json:"stdout"`
	Stderr string `json:"stderr"`
	Logs   string `json:"logs"`
}

func (h *Handler) processLogs(c *call) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	return c.reply(processLogs{p.Log().Tail(process.Stdout, fullLogs), p.Log().Tail(process.Stderr, fullLogs), p.Log().Merged(2 * fullLogs)})
}

// streamLogs sends the output so far and what follows, line by line, until the
// process has ended.
func (h *Handler) streamLogs(c *call) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	c.w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if c.r.Method == http.MethodHead {
		return nil
	}
	out := &lines{stream: newStream(c)}
	if out.flush() != nil || follow(c.r.Context(), p, out, h.cfg.Keepalive) != nil {
		return nil // the client is gone
	}
	for s := range out.rest {
		if len(out.rest[s]) > 0 {
			_ = out.end(process.Stream(s)) // an error is the client's connection
		}
	}
	return nil
}

func (h *Handler) writeStdin(c *call) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	data, err := io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, maxStdin))
	if err != nil {
		return errs.E("process.stdin", errs.TooBig, fmt.Sprintf("each write is limited to %d MiB", maxStdin>>20), err)
	}
	if err := p.WriteStdin(data); err != nil {
		return err
	}
	return c.reply(done{Message: "Data written to stdin"})
}

func (h *Handler) closeStdin(c *call) error {
	p, err := h.processes.Find(c.id)
	if err != nil {
		return err
	}
	p.CloseStdin()
	return c.reply(done{Message: "Stdin closed"})
}
