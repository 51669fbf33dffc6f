// Command sandboxes measures how fast many sandboxes come, get a drive and run
// commands, and what memory they take:
//
//	agentdrive up --detach && agentdrive image build-base && eval "$(agentdrive env)"
//	go run ./bench/sandboxes -n 100
//
// All are created at once, then the drive is mounted into all at once, then
// each runs a few commands on it, one after the other. They are removed at the
// end, also after an error or Ctrl-C. Memory is what the host has less of, the
// caches that it can drop left out, divided by the sandboxes.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"agentdrive/bench/internal/platform"
)

const cleanLimit = 5 * time.Minute

// plan says what to do.
type plan struct {
	n, execs, memory int
	image            string
}

func main() {
	var p plan
	flag.IntVar(&p.n, "n", 100, "sandboxes")
	flag.IntVar(&p.execs, "execs", 10, "commands in each sandbox")
	flag.IntVar(&p.memory, "memory", 256, "memory of each sandbox, in MiB")
	flag.StringVar(&p.image, "image", "blaxel/base-image:latest", "their image")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, p); err != nil {
		fmt.Fprintln(os.Stderr, "sandboxes:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, p plan) (err error) {
	c, err := platform.FromEnvironment()
	if err != nil {
		return err
	}
	name := fmt.Sprintf("bench-%d", os.Getpid())
	if err := c.CreateDrive(ctx, name); err != nil {
		return err
	}
	names := make([]string, p.n)
	for i := range names {
		names[i] = fmt.Sprintf("%s-%d", name, i)
	}
	defer func() { err = errors.Join(err, clean(c, name, names)) }()
	return measure(ctx, c, p, name, names)
}

func measure(ctx context.Context, c platform.Client, p plan, drive string, names []string) error {
	before, err := available()
	if err != nil {
		return err
	}
	urls := make([]string, p.n)
	err = timed("create", names, func(i int, took func(time.Duration)) error {
		begin := time.Now()
		url, err := c.CreateSandbox(ctx, names[i], p.image, p.memory)
		took(time.Since(begin))
		urls[i] = url
		return err
	})
	if err != nil {
		return err
	}
	err = timed("mount", names, func(i int, took func(time.Duration)) error {
		begin := time.Now()
		err := c.Mount(ctx, urls[i], drive, "/mnt/drive")
		took(time.Since(begin))
		return err
	})
	if err != nil {
		return err
	}
	err = timed("exec", names, func(i int, took func(time.Duration)) error {
		return commands(ctx, c, urls[i], fmt.Sprintf("echo %d >/mnt/drive/%d", i, i), p.execs, took)
	})
	if err != nil {
		return err
	}
	after, err := available()
	if err != nil {
		return err
	}
	fmt.Printf("memory  %.1f MiB for each sandbox with its drive\n", float64(before-after)/float64(p.n)/1024)
	return nil
}

// commands runs a command n times in the sandbox at url; each must succeed.
func commands(ctx context.Context, c platform.Client, url, command string, n int, took func(time.Duration)) error {
	for range n {
		begin := time.Now()
		if err := c.Run(ctx, url, command); err != nil {
			return fmt.Errorf("%s: %w", command, err)
		}
		took(time.Since(begin))
	}
	return nil
}

// timed does act for all at once and prints the distribution of what it took.
// act may be called by many goroutines, took too.
func timed(what string, names []string, act func(i int, took func(time.Duration)) error) error {
	var (
		mu    sync.Mutex // guards times and all
		times []time.Duration
		all   error
		work  sync.WaitGroup
	)
	begin := time.Now()
	for i := range names {
		work.Go(func() {
			err := act(i, func(d time.Duration) {
				mu.Lock()
				defer mu.Unlock()
				times = append(times, d)
			})
			mu.Lock()
			defer mu.Unlock()
			all = errors.Join(all, err)
		})
	}
	work.Wait()
	if all != nil {
		return fmt.Errorf("%s: %w", what, all)
	}
	slices.Sort(times)
	at := func(percent int) time.Duration {
		return times[(len(times)-1)*percent/100].Round(100 * time.Microsecond)
	}
	fmt.Printf("%-7s %d in %v; p50 %v, p99 %v\n", what, len(times), time.Since(begin).Round(time.Millisecond), at(50), at(99))
	return nil
}

// clean removes the sandboxes and the drive; what was never made is no error.
func clean(c platform.Client, drive string, names []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), cleanLimit)
	defer cancel()
	err := timed("delete", names, func(i int, took func(time.Duration)) error {
		begin := time.Now()
		err := c.Delete(ctx, "/sandboxes/"+names[i])
		took(time.Since(begin))
		return err
	})
	return errors.Join(err, c.Delete(ctx, "/drives/"+drive))
}

// available returns the host's memory that programs can have, in KiB.
func available() (int, error) {
	b, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		var kib int
		if _, err := fmt.Sscanf(line, "MemAvailable: %d kB", &kib); err == nil {
			return kib, nil
		}
	}
	return 0, errors.New("/proc/meminfo does not tell the available memory")
}
