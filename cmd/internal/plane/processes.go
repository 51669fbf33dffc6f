package plane

import (
	"context"
	"net/http"
	"net/url"

	"agentdrive/internal/errs"
)

// ProcessInfo describes a command that was started through a sandbox's API.
type ProcessInfo struct {
	Name      string `json:"name"`
	Pid       string `json:"pid"`
	Status    string `json:"status"`
	ExitCode  int    `json:"exitCode"`
	KeepAlive bool   `json:"keepAlive"`
	StartedAt string `json:"startedAt"`
	Command   string `json:"command"`
}

// Running reports whether the command has yet to end.
func (p ProcessInfo) Running() bool { return p.Status == "running" }

// process is the URL of a process, given by its name or PID.
func (c *Client) process(sandbox, id string) string {
	return c.sandbox(sandbox) + "/process/" + url.PathEscape(id)
}

// Processes lists a sandbox's running commands and the ended ones that it remembers, oldest first.
func (c *Client) Processes(ctx context.Context, sandbox string) (all []ProcessInfo, err error) {
	err = c.callURL(ctx, http.MethodGet, c.sandbox(sandbox)+"/process", nil, &all)
	return all, err
}

// ProcessOutput is what a sandbox has kept of a command's output.
type ProcessOutput struct {
	Stdout string `json:"stdout"`
	Stderr string `json:"stderr"`
}

// Output returns the output of a process so far.
func (c *Client) Output(ctx context.Context, sandbox, id string) (out ProcessOutput, err error) {
	err = c.callURL(ctx, http.MethodGet, c.process(sandbox, id)+"/logs", nil, &out)
	return out, err
}

// EndProcess sends SIGTERM to a command and its children, and SIGKILL to those that outlast the sandbox's wait.
// It returns errs.NotExist if the command is not running.
func (c *Client) EndProcess(ctx context.Context, sandbox, id string) error {
	if err := c.callURL(ctx, http.MethodDelete, c.process(sandbox, id), nil, nil); err != nil {
		return err
	}
	if err := c.callURL(ctx, http.MethodDelete, c.process(sandbox, id)+"/kill", nil, nil); errs.Is(err, errs.NotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var p ProcessInfo
	if err := c.callURL(ctx, http.MethodGet, c.process(sandbox, id), nil, &p); err != nil || !p.Running() {
		return err
	}
	return errs.E("", errs.Timeout, "the process is still running after SIGKILL", nil).
		WithHint("it ends when its system call returns; check the sandbox's drives and volumes")
}
