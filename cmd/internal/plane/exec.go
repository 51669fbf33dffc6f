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

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

// Command is a command to run in a sandbox.
type Command struct {
	Line           string // for the shell
	Dir            string // working directory; "" is the sandbox's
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

// Exec runs a command in a sandbox, passes on what it prints as it comes, and
// returns when it has ended.
func (c *Client) Exec(ctx context.Context, name string, cmd Command) (Process, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	process := "proc-" + strings.ToLower(rand.Text()[:12])
	in := map[string]any{"command": cmd.Line, "waitForCompletion": true, "timeout": 0, "name": process, "stdin": cmd.Stdin != nil}
	if cmd.Dir != "" {
		in["workingDir"] = cmd.Dir
	}
	res, err := c.open(ctx, http.MethodPost, c.sandbox(name)+"/process", in, remote.AttachedStream)
	if err != nil {
		return Process{}, err
	}
	defer res.Body.Close()
	if res.Header.Get("Content-Type") != remote.AttachedStream {
		cmd.Warn("an older version started this sandbox, so output that is binary or over 4 MiB may be damaged; recreate the sandbox to fix this")
	}
	if cmd.Stdin != nil {
		go func() { // not waited for: a read of standard input cannot be interrupted
			if err := c.copyStdin(ctx, c.sandbox(name)+"/process/"+process+"/stdin", cmd.Stdin); err != nil {
				cancel(fmt.Errorf("standard input: %w", err))
			}
		}()
	}
	lines := bufio.NewReader(res.Body)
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

// copyStdin sends input to the stdin route of a process, then closes it.
func (c *Client) copyStdin(ctx context.Context, url string, input io.Reader) error {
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
			return readErr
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
