package harness

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// command prepares a program in a process group of its own, so that Ctrl-C
// reaches only the harness, which then stops things in order.
func command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	// AGENTDRIVE_SERVERS or GIT_DIR would direct the work at the user's own data.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "AGENTDRIVE_") || strings.HasPrefix(v, "GIT_")
	})
	cmd.Env = append(cmd.Env, "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_NOSYSTEM=1")
	return cmd
}

// output runs a program in dir, with env added to its environment.
func output(ctx context.Context, dir string, env []string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := command(ctx, args...)
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(cmd.Env, env...), &stderr
	out, err := cmd.Output()
	if err != nil {
		return out, fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// run runs a set-up or clean-up program. It cannot be interrupted, because a
// half-finished mount could not be undone.
func run(args ...string) error {
	_, err := output(context.Background(), "", nil, args...)
	return err
}

// cpuSeconds returns the time that all CPUs of the machine have been busy.
func cpuSeconds() (float64, error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}
	stat, err := proc.Stat()
	c := stat.CPUTotal
	return c.User + c.Nice + c.System + c.IRQ + c.SoftIRQ, err
}

// awaitIdle waits, for at most limit, until the machine uses less than a seventh of one CPU.
// The previous target may still be freeing what its workload has removed.
func awaitIdle(ctx context.Context, limit time.Duration) error {
	const interval = 250 * time.Millisecond
	for ; limit >= interval && ctx.Err() == nil; limit -= interval {
		before, beforeErr := cpuSeconds()
		time.Sleep(interval)
		after, afterErr := cpuSeconds()
		if err := cmp.Or(beforeErr, afterErr); err != nil || after-before < interval.Seconds()/7 {
			return err
		}
	}
	return ctx.Err()
}

// markedProcesses returns the other processes that have the path mark, or a path below it, as an argument.
func markedProcesses(mark string) []procfs.Proc {
	if mark == "" {
		return nil
	}
	all, _ := procfs.AllProcs()
	return slices.DeleteFunc(all, func(p procfs.Proc) bool {
		args, _ := p.CmdLine() // a process that has exited counts as nothing
		return p.PID == os.Getpid() || !slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg+"/", mark+"/") })
	})
}

// residentMiB sums the memory of the marked processes. It counts shared pages once.
func residentMiB(mark string) float64 {
	var total uint64
	for _, p := range markedProcesses(mark) {
		usage, _ := p.ProcSMapsRollup()
		total += usage.Pss
	}
	return float64(total) / (1 << 20)
}

func syncFilesystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// evictFiles removes the files below dir from the page cache.
func evictFiles(dir string) error {
	if err := syncFilesystem(dir); err != nil {
		return err
	}
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			var f *os.File
			if f, err = os.Open(path); err == nil {
				defer f.Close()
				err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
			}
		}
		if os.IsNotExist(err) { // the servers are running
			return nil
		}
		return err
	})
}
