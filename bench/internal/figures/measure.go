package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"agentdrive/bench/internal/benchtext"
)

// commandLimit keeps a benchmark that hangs from holding up the remaining sections.
// On two slow processors, the runs of the larger tree take more than half an hour.
const commandLimit = 90 * time.Minute

// command is "agentdrive bench" or "go test -bench". Its arguments must not need quotes in a shell.
type command struct {
	name        string // of the file with its raw result
	setUp       string // a command that runs first; optional
	line        string
	full, quick string // further arguments of a real run, and of a quick run
	repeats     int    // how often a real run starts the command again, each time with a new cluster
}

// rawResult is what a command has printed, and where.
type rawResult struct {
	Line, Build, Machine string
	Outputs              []string // one for each time that the command ran
}

func (j *job) resultPath(c *command) string { return filepath.Join(j.results, c.name+".json") }

// measure runs a command and stores its raw result. A failure keeps the previous result.
func (j *job) measure(ctx context.Context, c *command) error {
	if c.setUp != "" {
		if _, err := j.output(ctx, strings.Fields(c.setUp)); err != nil {
			return fmt.Errorf("%s: %w", c.setUp, err)
		}
	}
	sizes, times := c.full, 1+c.repeats
	if j.quick {
		sizes, times = c.quick, 1
	}
	raw := rawResult{Line: strings.TrimSpace(c.line + " " + sizes), Build: j.build, Machine: benchtext.Machine()}
	for range times {
		log.Print(raw.Line)
		out, err := j.output(ctx, strings.Fields(raw.Line))
		if err != nil {
			path := filepath.Join(j.results, c.name+".failed")
			if writeErr := os.WriteFile(path, out, 0o644); writeErr != nil {
				return fmt.Errorf("%s: %w; %w", raw.Line, err, writeErr)
			}
			return fmt.Errorf("%s: %w; its output is in %s", raw.Line, err, path)
		}
		raw.Outputs = append(raw.Outputs, string(out))
	}
	text, err := json.Marshal(raw)
	if err != nil {
		return err
	}
	return os.WriteFile(j.resultPath(c), text, 0o644)
}

func (j *job) output(ctx context.Context, args []string) ([]byte, error) {
	program, err := filepath.Abs(j.program)
	if err != nil {
		return nil, err
	}
	if args[0] == "agentdrive" {
		args = slices.Concat([]string{program}, args[1:], []string{"--json"})
	}
	ctx, cancel := context.WithTimeout(ctx, commandLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "CLUSTER_TEST_BINARY="+program), os.Stderr // so that no benchmark builds its own
	// In a process group of its own, the command gets exactly one interrupt, and then removes its clusters.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = 10 * time.Minute // a killed command would print no partial results, and leave its files behind
	out, err := cmd.Output()
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return out, err
}
