package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

// commandLimit bounds every command; the commands' own --timeout is shorter.
const commandLimit = 150 * time.Second

// buildLimit bounds `deploy` and `image`, which can unpack and repack a whole image.
const buildLimit = 10 * time.Minute

// builtVariable names a binary that is up to date. scripts/test sets it, so that
// the binary is linked once and not by each process of tests.
const builtVariable = "CLUSTER_TEST_BINARY"

// Build compiles the binary into dir as `make build` does, and returns its path. With flags
// it runs a plain `go build` instead, which embeds no guest program.
func Build(dir string, flags ...string) (string, error) {
	bin := filepath.Join(dir, "agentdrive")
	built := os.Getenv(builtVariable)
	if built != "" && len(flags) == 0 && os.Link(built, bin) == nil {
		return bin, nil
	}
	args := slices.Concat([]string{"go", "build", "-o", bin}, flags, []string{"agentdrive/cmd/agentdrive"})
	if len(flags) == 0 {
		root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "agentdrive").Output()
		if err != nil {
			return "", fmt.Errorf("go list: %w", err)
		}
		args = []string{filepath.Join(strings.TrimSpace(string(root)), "scripts", "build"), bin}
	}
	args = testnet.Installer(args...) // the binary needs modules that the tests do not import
	build := exec.Command(args[0], args[1:]...)
	if !slices.Contains(flags, "-race") { // as it ships, and as `make build` has cached it
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
	}
	out, err := build.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return bin, nil
}

// Need declares what most tests of whole clusters need: time, mounts as root, a private
// network, and these programs.
func Need(t testing.TB, programs ...string) {
	t.Helper()
	need.Time(t)
	need.FUSE(t)
	testnet.Need(t)
	need.Programs(t, programs...)
}

// Unfit says why this host cannot run real mounts, or "".
//
// Deprecated: Use Need.
func Unfit() string {
	if err := need.MountsAsRoot(); err != nil {
		return err.Error()
	}
	return ""
}

// Result is how a command ended.
type Result struct {
	Args   []string
	Code   int // exit code; -1: killed, or never started
	Stdout string
	Stderr string
}

// String shows the command, its exit code and what it printed.
func (r Result) String() string {
	return fmt.Sprintf("%s: exit %d\nstdout: %s\nstderr: %s", strings.Join(r.Args, " "), r.Code, r.Stdout, r.Stderr)
}

// Fault is an error as `--json` prints it.
type Fault struct {
	Error string `json:"error"`
	Kind  string `json:"kind"`
	Hint  string `json:"hint"`
}

// Fault reads standard error as the JSON of an error.
func (r Result) Fault() (Fault, error) {
	var f Fault
	err := json.Unmarshal([]byte(strings.TrimSpace(r.Stderr)), &f)
	return f, err
}

// Exec runs any program in dir for at most limit. A program that fails or is
// cut off is told by its Result, not by an error.
func Exec(ctx context.Context, dir string, limit time.Duration, env []string, args ...string) Result {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return execute(ctx, dir, env, args, io.Discard, limit.String())
}

// ExecUntilSilent is like Exec, but the limit starts again whenever the program writes to
// its standard output. A program that reports its progress may take longer on a busy machine.
func ExecUntilSilent(ctx context.Context, dir string, limit time.Duration, env []string, args ...string) Result {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(limit, cancel)
	defer timer.Stop()
	return execute(ctx, dir, env, args, watchdog{timer, limit}, limit.String()+" without output")
}

// watchdog restarts its timer at every write.
type watchdog struct {
	timer *time.Timer
	limit time.Duration
}

func (w watchdog) Write(p []byte) (int, error) {
	w.timer.Reset(w.limit)
	return len(p), nil
}

// execute runs a program until ctx ends, and copies its standard output to observer.
// limit describes the end of ctx, for the result of a program that is cut off.
func execute(ctx context.Context, dir string, env, args []string, observer io.Writer, limit string) Result {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, io.MultiWriter(&stdout, observer), &stderr
	// A command without a cluster must not fall back to the node that the developer's `agentdrive try` has started, or to the host's cluster.
	cmd.Env = append(append(os.Environ(), "XDG_STATE_HOME="+filepath.Join(os.TempDir(), "agentdrive-test-state"), "IGNORE_AGENTDRIVE_SETUP=1"), env...)
	cmd.WaitDelay = 5 * time.Second // a grandchild may hold the pipes
	err := cmd.Run()
	r := Result{Args: args, Stdout: stdout.String(), Stderr: stderr.String()}
	var exit *exec.ExitError
	switch {
	case err == nil:
	case errors.As(err, &exit):
		r.Code = exit.ExitCode()
		if ctx.Err() != nil {
			r.Stderr += fmt.Sprintf("\n[cut off after %v]", limit)
		}
	default:
		r.Code = -1
		r.Stderr += fmt.Sprintf("\n[%v]", err)
	}
	return r
}
