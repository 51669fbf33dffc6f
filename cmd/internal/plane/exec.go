package plane

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

// Command is a command to run in a sandbox.
type Command struct {
	Line           string // for the shell
	Dir            string // working directory; "" is the sandbox's
	User           string // as in a Dockerfile; "" is the sandbox's
	KeepAlive      bool   // no standby while the command runs
	Stdout, Stderr io.Writer
	Stdin          io.Reader // nil is empty
	Warn           func(message string)
}

// Process is how a command ended.
type Process struct {
	Name        string `json:"name"`
	Status      string `json:"status"`
	ExitCode    int    `json:"exitCode"`
	OutOfMemory bool   `json:"outOfMemory,omitempty"`
	Stdout      string `json:"stdout"`
	Stderr      string `json:"stderr"`
	// The exact output, when it is not valid UTF-8.
	StdoutBase64 []byte `json:"stdoutBase64,omitempty"`
	StderrBase64 []byte `json:"stderrBase64,omitempty"`
}

// startRequest is the body of POST /process. Sandboxes of earlier releases refuse fields that they do not know.
type startRequest struct {
	Name      string `json:"name"`
	Command   string `json:"command"`
	Dir       string `json:"workingDir,omitempty"`
	User      string `json:"user,omitempty"`
	KeepAlive bool   `json:"keepAlive,omitempty"`
	Stdin     bool   `json:"stdin"`
	Wait      bool   `json:"waitForCompletion"`
	Timeout   int    `json:"timeout"` // 0 is none
}

func (cmd Command) request() startRequest {
	return startRequest{Name: "proc-" + strings.ToLower(rand.Text()[:12]), Command: cmd.Line, Dir: cmd.Dir, User: cmd.User, KeepAlive: cmd.KeepAlive}
}

// Start starts a command in a sandbox without input, and does not wait for it.
func (c *Client) Start(ctx context.Context, sandbox string, cmd Command) (p ProcessInfo, err error) {
	err = c.callURL(ctx, http.MethodPost, c.sandbox(sandbox)+"/process", cmd.request(), &p)
	return p, err
}

// Exec runs a command in a sandbox, passes on what it prints as it comes, and returns when it has ended.
// If ctx ends, or the caller's input or output fails, Exec ends the command. A lost connection leaves it running.
func (c *Client) Exec(ctx context.Context, sandbox string, cmd Command) (Process, error) {
	req := cmd.request()
	req.Wait, req.Stdin = true, cmd.Stdin != nil
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	// The stream outlives ctx, to pass on what the command prints while it ends.
	stream, disconnect := context.WithCancelCause(context.WithoutCancel(ctx))
	defer disconnect(nil)
	answered, ended := make(chan struct{}), make(chan error, 1)
	keep := context.AfterFunc(ctx, func() {
		defer disconnect(nil)
		ended <- c.endAfter(stream, answered, sandbox, req.Name)
	})
	res, err := c.open(stream, http.MethodPost, c.sandbox(sandbox)+"/process", req, remote.AttachedStream)
	close(answered)
	var p Process
	if err == nil {
		defer res.Body.Close()
		if res.Header.Get("Content-Type") != remote.AttachedStream {
			cmd.Warn("an older version started this sandbox, so output that is binary or over 4 MiB may be damaged; recreate the sandbox to fix this")
		}
		if cmd.Stdin != nil {
			go func() { // not waited for: a read of standard input cannot be interrupted
				if err := c.copyStdin(stream, c.process(sandbox, req.Name)+"/stdin", cmd.Stdin, giveUp); err != nil {
					disconnect(fmt.Errorf("standard input: %w", err))
				}
			}()
		}
		cmd.Stdout, cmd.Stderr = &output{to: cmd.Stdout, fail: giveUp}, &output{to: cmd.Stderr, fail: giveUp}
		p, err = cmd.follow(stream, res.Body, req.Name)
	}
	if keep() {
		return p, err
	}
	if err := <-ended; err != nil {
		return Process{}, errs.E("sandbox.exec", errs.Unavailable, "failed to stop the command", err).WithHint(killHint(sandbox, req.Name))
	}
	if cause := context.Cause(ctx); errs.Is(cause, errs.IO) {
		return Process{}, cause
	}
	return Process{}, errs.E("sandbox.exec", errs.Canceled, "interrupted; the command was stopped", nil)
}

// endLimit bounds the wait for a sandbox to end a command. The sandbox itself waits up to 5 seconds after each signal.
const endLimit = 20 * time.Second

// endAfter ends a process once its start was answered: earlier, the sandbox might not know the process yet.
func (c *Client) endAfter(ctx context.Context, answered <-chan struct{}, sandbox, process string) error {
	ctx, cancel := context.WithTimeout(ctx, endLimit)
	defer cancel()
	select {
	case <-answered:
	case <-ctx.Done():
	}
	if err := c.EndProcess(ctx, sandbox, process); !errs.Is(err, errs.NotExist) {
		return err
	}
	return nil
}

func killHint(sandbox, process string) string {
	return fmt.Sprintf("it may still be running; end it with `agentdrive sandbox kill %s %s`", sandbox, process)
}

// output reports the first failed write and discards the rest, so that a command is not held up while it ends.
type output struct {
	to   io.Writer
	fail func(error)
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	if _, err := o.to.Write(p); err != nil {
		o.to = io.Discard
		o.fail(errs.E("sandbox.exec", errs.IO, "output", err))
	}
	return len(p), nil
}

// follow passes on the events of a process's stream until the result.
func (cmd Command) follow(ctx context.Context, stream io.Reader, process string) (Process, error) {
	lines := bufio.NewReader(stream)
	for {
		b, err := lines.ReadBytes('\n')
		if err == nil && len(b) > 1 {
			if p, end, err := cmd.take(b); end || err != nil {
				return p, err
			}
		}
		if err != nil {
			return Process{}, errs.E("sandbox.exec", errs.Unavailable,
				"disconnected; the command may still be running as "+process, cmp.Or(context.Cause(ctx), err))
		}
	}
}

// copyStdin sends input to the stdin route of a process, then closes it. It reports a failed read to unreadable.
func (c *Client) copyStdin(ctx context.Context, url string, input io.Reader, unreadable func(error)) error {
	send := func(method string, data []byte) error {
		res, err := c.send(ctx, method, url, bytes.NewReader(data), "application/octet-stream", "application/json")
		if err != nil {
			return err
		}
		defer res.Body.Close()
		_, err = io.Copy(io.Discard, res.Body) // lets the connection be reused
		return err
	}
	buf := make([]byte, 1<<20)
	for {
		var err error
		n, readErr := input.Read(buf)
		if n > 0 {
			err = send(http.MethodPost, bytes.Clone(buf[:n]))
		}
		if err == nil && readErr == io.EOF {
			err = send(http.MethodDelete, nil)
		}
		switch {
		case errs.Is(err, errs.Exist), errs.Is(err, errs.NotExist):
			return nil // 409 or 404: the process has exited or closed its input
		case err != nil, readErr == io.EOF:
			return err
		case readErr != nil:
			unreadable(errs.E("sandbox.exec", errs.IO, "standard input", readErr))
			return nil
		}
	}
}

// take handles one line of the stream; end: it was the result.
func (cmd Command) take(line []byte) (p Process, end bool, err error) {
	var e struct {
		Type, Data string
		Bytes      []byte // replaces Data in the output events of an attached stream
	}
	if err := json.Unmarshal(line, &e); err != nil {
		return p, false, errs.E("sandbox.exec", errs.Corrupt, fmt.Sprintf("unexpected response from the sandbox: %.100q", line), err)
	}
	switch e.Type {
	case "stdout":
		_, err = cmd.Stdout.Write(append(e.Bytes, e.Data...))
	case "stderr":
		_, err = cmd.Stderr.Write(append(e.Bytes, e.Data...))
	case "result":
		if err := json.Unmarshal([]byte(e.Data), &p); err != nil {
			return p, false, errs.E("sandbox.exec", errs.Corrupt, "malformed result", err)
		}
		return p, true, nil
	case "error":
		return p, false, errs.E("sandbox.exec", errs.Other, e.Data, nil)
	}
	if err != nil {
		return p, false, errs.E("sandbox.exec", errs.IO, "output", err)
	}
	return p, false, nil
}
