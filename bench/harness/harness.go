// Package harness implements "agentdrive bench". It runs the same workloads on
// several filesystems in turn and reports the results side by side.
// DESIGN.md describes the method.
//
// This package is not a supported API.
package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// Dir is an existing directory to measure.
type Dir struct {
	Name, Path string
	Peer       string // the same directory through a second mount; optional
	Remount    string // shell command that unmounts and mounts it; optional
}

// Config describes a benchmark run.
type Config struct {
	Program string // the agentdrive binary
	Version string
	Scratch string // parent of the temporary directory; "" for the system's

	Dirs      []Dir
	MorePeers map[string][]string // by the name of a Dir: mounts of it besides Path and Peer
	Targets   []string            // built-in targets; see TargetNames and Programs
	Workloads []string            // see WorkloadNames; empty for the default set
	Runs      int

	// Programs are other agentdrive binaries by name. The target "drive@old" is a drive
	// whose servers and mounts run Programs["old"].
	Programs map[string]string

	Delay time.Duration // added to each round trip of the remote targets
	// LinkRate, unless 0, measures cp and a mount with an API key instead, over a link of so many Mbit/s.
	LinkRate int

	FleetMounts []int // numbers of mounts in the workloads fleet and team; empty for 4, 16, 64 and 128

	Files     int           // size of the metadata workloads and of the generated tree
	TreeFiles int           // size of the tree workload's generated tree; 0 for Files
	FileSize  uint64        // size of fio's file
	Duration  time.Duration // length of each time-based measurement
	Tree      string        // source tree to use instead of the generated one

	// If either list is set, the run measures growth instead of the workloads.
	GrowthMounts, GrowthFiles []int

	// Sandboxes measures the scenes instead, on the platform that BL_API_URL names.
	Sandboxes bool
	// Starts, unless empty, measures short-lived sandboxes instead, with the images of this data directory.
	Starts string
	// Forks, with Starts, measures so many sandboxes that read their forks instead.
	Forks int
	// Overlays, with Starts, measures the workday and commits in sandboxes with overlays instead.
	Overlays bool

	Progress func(message string)
}

func (c *Config) growth() bool { return len(c.GrowthMounts)+len(c.GrowthFiles) > 0 }

// peersOf returns the mounts of d besides its Path.
func (c *Config) peersOf(d Dir) []string {
	if d.Peer == "" {
		return c.MorePeers[d.Name]
	}
	return append([]string{d.Peer}, c.MorePeers[d.Name]...)
}

func usage(hint, format string, args ...any) error {
	return errs.E("", errs.Usage, fmt.Sprintf(format, args...), nil).WithHint(hint)
}

func (c *Config) validate() error {
	if c.Runs < 1 || c.Files < 10 || c.FileSize < 1<<20 || c.Duration < 10*time.Millisecond {
		return usage("use at least --runs 1, --files 10, --size 1MiB and --duration 10ms", "the benchmark is too small")
	}
	if c.Forks != 0 && (c.Starts == "" || c.Forks < 2) {
		return usage("use for example --starts DIR --forks 20", "--forks needs --starts, and at least 2 sandboxes")
	}
	if c.Overlays && (c.Starts == "" || c.Forks != 0 || len(c.Targets) != 1) {
		return usage("use --starts DIR --overlays", "--overlays needs --starts, and takes one target and no --forks")
	}
	if c.LinkRate != 0 {
		if err := c.validateLinkRate(); err != nil {
			return err
		}
	}
	if c.Starts != "" {
		if err := c.validateStarts(); err != nil {
			return err
		}
	}
	if c.Sandboxes && (c.growth() || len(c.Dirs)+len(c.Targets)+len(c.Workloads) > 0 || c.Tree != "") {
		return usage("run the other measurements with a separate command",
			"--sandboxes takes no directories, targets, workloads, tree or growth")
	}
	for _, name := range c.Workloads {
		if !slices.Contains(WorkloadNames(), name) {
			return usage("choose from "+strings.Join(WorkloadNames(), ", "), "unknown workload %q", name)
		}
	}
	if len(c.FleetMounts) > 0 && !slices.Contains(c.Workloads, "fleet") && !slices.Contains(c.Workloads, "team") {
		return usage("add --workloads fleet or --workloads team", "--fleet-mounts applies only to the workloads fleet and team")
	}
	if err := c.validateTargets(); err != nil {
		return err
	}
	names := slices.Clone(c.Targets)
	for _, d := range c.Dirs {
		names = append(names, d.Name)
	}
	for i, name := range names {
		if slices.Index(names, name) < i {
			return usage("give each target its own name", "target %q is given twice", name)
		}
	}
	if c.growth() && (len(names) != 1 || len(c.Dirs) > 0 || !strings.HasPrefix(names[0], "drive")) {
		return usage("use --targets drive or --targets drive3", "growth is measured on one built-in drive")
	}
	return nil
}

func (c *Config) validateTargets() error {
	if c.Delay < 0 || c.Delay > 100*time.Millisecond {
		return usage("use a --delay from 0 to 100ms", "a delay of %v is out of range", c.Delay)
	}
	if c.Delay > 0 && !slices.ContainsFunc(c.Targets, isRemote) {
		return usage("add --targets remote or --targets remote3", "--delay applies only to the remote targets")
	}
	used := map[string]bool{}
	for _, name := range c.Targets {
		kind, program, other := strings.Cut(name, "@")
		switch {
		case !slices.Contains(TargetNames(), kind):
			return usage("choose from "+strings.Join(TargetNames(), ", "), "unknown target %q", name)
		case isFloor(name) && !slices.Contains(c.Workloads, bulkWorkload):
			return usage("add --workloads bulk", "target %s runs only the workload bulk", name)
		case other && kind == "ext4":
			return usage("use --targets ext4", "target ext4 runs no program")
		case other && c.Programs[program] == "":
			return usage("add --program "+program+"=PATH", "target %q names an unknown program", name)
		}
		used[program] = other
	}
	for name, path := range c.Programs {
		if !used[name] {
			return usage("add a target such as drive@"+name, "no target uses the program %q", name)
		}
		if _, err := exec.LookPath(path); err != nil {
			return usage("give --program the path of an agentdrive binary", "%v", err)
		}
	}
	return nil
}

// Run sets up the targets, measures them and removes everything that it
// created. If a workload fails or ctx ends, it returns the results so far
// together with the error. The report is nil if the set-up failed.
func Run(ctx context.Context, cfg Config) (report *Report, err error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if cfg.Sandboxes {
		return runScenes(ctx, &cfg)
	}
	r := &runner{cfg: &cfg, report: newReport(&cfg)}
	selected, err := selectWorkloads(&cfg, r.report)
	if err != nil {
		return nil, err
	}
	if len(cfg.Targets) > 0 && os.Geteuid() != 0 {
		return nil, errs.E("", errs.Permission, "the built-in targets require root", nil).
			WithHint("run as root, or measure existing directories with --dir NAME=PATH")
	}
	env, err := newEnvironment(&cfg)
	if err != nil {
		return nil, err
	}
	defer func() {
		err = report.conclude(ctx, err)
		cfg.Progress("cleaning up")
		err = errors.Join(err, env.close())
	}()
	r.sources = &sources{dir: filepath.Join(env.dir, "sources"), cfg: &cfg, files: cfg.Files}
	if cfg.Overlays {
		return r.report, r.measureOverlays(ctx, env)
	}
	if cfg.Starts != "" {
		return r.report, r.measureStarts(ctx, env)
	}
	if cfg.LinkRate != 0 {
		return r.report, r.measureLaptop(ctx, env)
	}
	targets, err := env.setUp(ctx)
	if err != nil {
		return nil, err
	}
	if cfg.growth() {
		return r.report, r.measureGrowth(ctx, targets[0])
	}
	return r.report, r.compare(ctx, selected, targets)
}

// conclude returns the error that ended a run, and notes it in the report if there is one.
func (r *Report) conclude(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		err = errs.E("", errs.Canceled, "interrupted", nil)
	}
	if err != nil && r != nil {
		r.note("This run is incomplete: " + err.Error())
	}
	return err
}

// runner collects the measurements of one run into a report.
type runner struct {
	cfg     *Config
	sources *sources
	report  *Report
}

// compare runs each workload on each target. A workload that fails on one
// target does not stop the others.
func (r *runner) compare(ctx context.Context, selected []workload, targets []*target) error {
	var names []string
	for _, t := range targets {
		names = append(names, t.name)
	}
	table := r.report.addTable("Workloads", names)
	table.chooseReferences()
	var failures []error
	for i, w := range selected {
		if w.prepare != nil {
			r.cfg.Progress("preparing " + w.name)
			if err := w.prepare(r.sources, ctx); err != nil {
				return fmt.Errorf("prepare %s: %w", w.name, err)
			}
		}
		failed := map[*target]bool{}
		for run := range r.cfg.Runs {
			for j := range targets {
				target := targets[(j+run)%len(targets)] // no target always goes first
				if ctx.Err() != nil {
					return ctx.Err()
				}
				if !target.supports(w) || failed[target] {
					continue
				}
				r.cfg.Progress(fmt.Sprintf("[%d/%d] %s, run %d of %d, on %s", i+1, len(selected), w.name, run+1, r.cfg.Runs, target.name))
				t := &trial{runner: r, ctx: ctx, target: target, table: table, column: target.name, round: run}
				if err := t.run(w); err != nil {
					failed[target] = true
					failures = append(failures, fmt.Errorf("%s on %s: %w", w.name, target.name, err))
				}
			}
		}
	}
	return errors.Join(failures...)
}
