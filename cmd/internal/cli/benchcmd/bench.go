//go:build linux

// Package benchcmd has the commands that run benchmarks.
package benchcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/bench/harness"
	"agentdrive/bench/memfs"
	"agentdrive/cmd/internal/cli"
)

type benchOptions struct {
	dir, peer, remount, program             cli.Pairs
	targets, workloads, tree, growthMounts  string
	growthFiles, fleetMounts, scratch, html string
	starts                                  string
	runs, files, forks, linkRate            int
	size                                    *uint64
	duration, delay                         time.Duration
	quick, sandboxes, overlays              bool

	workloadsGiven, runsGiven, filesGiven, durationGiven bool
	treeGiven                                            bool
}

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(benchOptions)
	flags := []cli.Flag{
		{Name: "dir", To: cli.PairsVar(&o.dir, "NAME=PATH"), Value: "NAME=PATH", Help: "measure an existing directory (repeatable)"},
		{Name: "peer", To: cli.PairsVar(&o.peer, "NAME=PATH"), Value: "NAME=PATH", Help: "the same directory through another mount, for the workloads with 2 or 16 mounts (repeatable)"},
		{
			Name: "remount", To: cli.PairsVar(&o.remount, "NAME=COMMAND"), Value: "NAME=COMMAND",
			Help: "shell command that unmounts and mounts a directory, for the fresh-mount results",
		},
		{
			Name: "targets", To: cli.StringVar(&o.targets), Value: "LIST",
			Help: "targets to set up, from " + strings.Join(harness.TargetNames(),
				", ") + " (default without --dir: drive,volume,limit,ext4)",
		},
		{
			Name: "program", To: cli.PairsVar(&o.program, "NAME=PATH"), Value: "NAME=PATH",
			Help: "another agentdrive binary, which serves the targets written as TARGET@NAME (repeatable)",
		},
		{
			Name: "workloads", To: cli.StringVar(&o.workloads), Given: &o.workloadsGiven, Value: "LIST",
			Help: "workloads to run, from " + strings.Join(harness.WorkloadNames(), ", ") + " (default: all but bulk, shared-pages, write64k, coldread, fsync4k, workday, fleet, team, fairness, large-tree, chain and watch)",
		},
		{Name: "runs", To: cli.IntVar(&o.runs), Given: &o.runsGiven, Value: "N", Default: "3", Help: "runs of each workload"},
		{
			Name: "files", To: cli.IntVar(&o.files), Given: &o.filesGiven, Value: "N", Default: "2000",
			Help: "number of files in the metadata, large-tree, chain and watch workloads and the generated source tree; unless it is given, the tree and workday workloads have 11500",
		},
		{Name: "size", To: cli.SizeVar(&o.size), Value: "SIZE", Help: "size of the file of fio and bulk (default: 256MiB)"},
		{Name: "duration", To: cli.DurationVar(&o.duration), Given: &o.durationGiven, Value: "TIME", Default: "1s", Help: "length of each time-based measurement"},
		{Name: "delay", To: cli.DurationVar(&o.delay), Value: "TIME", Help: "add this to each network round trip of the remote targets"},
		{Name: "tree", To: cli.StringVar(&o.tree), Given: &o.treeGiven, Value: "DIR", Help: "use this source tree instead of a generated one"},
		{Name: "quick", To: cli.BoolVar(&o.quick), Help: "change the defaults to --runs 1 --files 300 --size 32MiB --duration 300ms"},
		{Name: "fleet-mounts", To: cli.StringVar(&o.fleetMounts), Value: "LIST", Help: "numbers of mounts in the workloads fleet and team (default: 4,16,64,128)"},
		{Name: "growth-mounts", To: cli.StringVar(&o.growthMounts), Value: "LIST", Help: "instead of the workloads, measure a drive with these numbers of mounts"},
		{Name: "growth-files", To: cli.StringVar(&o.growthFiles), Value: "LIST", Help: "instead of the workloads, measure a drive with these numbers of files"},
		{Name: "sandboxes", To: cli.BoolVar(&o.sandboxes), Help: "instead of the workloads, measure sandboxes that share a drive, on the platform of \"agentdrive env\""},
		{Name: "starts", To: cli.StringVar(&o.starts), Value: "DIR", Help: "instead of the workloads, measure short-lived sandboxes on a new cluster, with the images of this data directory"},
		{Name: "forks", To: cli.IntVar(&o.forks), Value: "N", Help: "with --starts, measure instead what it costs that N sandboxes each read a fork of one project"},
		{Name: "overlays", To: cli.BoolVar(&o.overlays), Help: "with --starts, measure instead the workday and commits in sandboxes with overlays"},
		{Name: "link-rate", To: cli.IntVar(&o.linkRate), Value: "MBIT", Help: "measure cp and a mount with an API key over a link of so many Mbit/s; takes --delay, --size, --files and the workloads bulk and tree"},
		{Name: "scratch", To: cli.StringVar(&o.scratch), Value: "DIR", Help: "where to put disk images and other temporary files (default: $TMPDIR or /tmp)"},
		{Name: "html", To: cli.StringVar(&o.html), Value: "FILE", Help: "also write a report with charts"},
	}
	for i := range flags {
		flags[i].NoEnv = true
	}
	return []*cli.Command{{
		Name: "bench", Run: o.runBench, Flags: flags, Summary: "compare the speed of filesystems",
		Help: `Runs fio, metadata operations and developer tools on several filesystems in turn, and prints the
medians as Markdown tables.

Without --dir, it sets up a drive, a volume, a journaled ext4 and an in-memory FUSE filesystem (the limit), and
removes them afterwards. This requires root. Existing clusters are not touched, except by --sandboxes.`,
		Examples: []cli.Example{
			{Line: "agentdrive bench --html report.html"},
			{Line: "agentdrive bench --dir drive=/mnt/work --dir local=/var/tmp --workloads git,sqlite", Does: "compare two existing directories"},
			{Line: "agentdrive bench --workloads fleet --duration 10s --targets drive,drive@old --program old=./agentdrive.old", Does: "compare with another version"},
			{Line: "agentdrive bench --growth-mounts 1,16,64 --growth-files 100k,1M", Does: "rate and memory as a drive grows"},
		},
	}, {
		Name: harness.LimitCommand, Hidden: true, Summary: "serve the in-memory reference filesystem of bench",
		Args: []cli.Arg{{Name: "DIR", Help: "the mount point"}},
		Run: func(ctx context.Context, a *cli.App, in *cli.Input) error {
			return memfs.Serve(ctx, in.Args[0], func() { _ = a.Print("ready\n") })
		},
	}, {
		Name: harness.HelperCommand, Hidden: true, Summary: "run a process that serves a target of bench",
		Args: []cli.Arg{{Name: "ARG", Help: "the role and its arguments", Many: true}},
		Run: func(ctx context.Context, a *cli.App, in *cli.Input) error {
			return harness.RunHelper(ctx, in.Args, func() { _ = a.Print("ready\n") })
		},
	}}
}

func (o *benchOptions) runBench(ctx context.Context, a *cli.App, in *cli.Input) error {
	cfg, err := o.benchConfig()
	if err != nil {
		return err
	}
	if cfg.Program, err = os.Executable(); err != nil {
		return err
	}
	page := o.html
	if info, err := os.Stat(page); page != "" && (err == nil && info.IsDir() || unix.Access(filepath.Dir(page), unix.W_OK) != nil) {
		return cli.Usage("cannot write the report to %q", page).WithHint("give --html a file in a writable directory")
	}
	start := time.Now()
	cfg.Version = a.Version
	cfg.Progress = func(message string) { a.Note("%4.0fs %s", time.Since(start).Seconds(), message) }
	report, err := harness.Run(ctx, cfg)
	if report == nil {
		return err
	}
	err = errors.Join(err, a.Result(report, "%s", strings.TrimSuffix(report.Markdown(), "\n")))
	if page != "" {
		var html bytes.Buffer
		err = errors.Join(err, report.WriteHTML(&html), os.WriteFile(page, html.Bytes(), 0o644))
	}
	return err
}

func (o *benchOptions) benchConfig() (cfg harness.Config, err error) {
	size := uint64(256 << 20)
	if o.quick {
		size = 32 << 20
		if !o.runsGiven {
			o.runs = 1
		}
		if !o.filesGiven {
			o.files = 300
		}
		if !o.durationGiven {
			o.duration = 300 * time.Millisecond
		}
	}
	cfg = harness.Config{
		Scratch: o.scratch, Starts: o.starts, Forks: o.forks, Overlays: o.overlays, LinkRate: o.linkRate, Tree: o.tree,
		Targets: cli.LowerWords(o.targets), Workloads: cli.LowerWords(o.workloads),
		Runs: o.runs, Files: o.files, FileSize: *cmp.Or(o.size, &size), Duration: o.duration, Sandboxes: o.sandboxes, Delay: o.delay,
	}
	if !o.quick && !o.filesGiven {
		cfg.TreeFiles = 11500 // as in the source of Go
	}
	cfg.MorePeers = o.morePeers()
	cfg.Programs = map[string]string{}
	for _, p := range o.program {
		cfg.Programs[strings.ToLower(p.Name)] = p.Value // as in --targets
	}
	var dirsErr, fleetErr, mountsErr, filesErr error
	cfg.FleetMounts, fleetErr = countList("fleet-mounts", o.fleetMounts)
	cfg.Dirs, dirsErr = o.benchDirs()
	cfg.GrowthMounts, mountsErr = countList("growth-mounts", o.growthMounts)
	cfg.GrowthFiles, filesErr = countList("growth-files", o.growthFiles)
	defaults := []string{"drive", "volume", "limit", "ext4"}
	if len(cfg.GrowthMounts)+len(cfg.GrowthFiles) > 0 {
		defaults = defaults[:1]
		for name, given := range map[string]bool{"workloads": o.workloadsGiven, "files": o.filesGiven, "size": o.size != nil, "tree": o.treeGiven} {
			if given {
				return cfg, cli.Usage("--%s does not apply to a growth measurement", name).WithHint("run the workloads with a separate command")
			}
		}
	}
	if cfg.Starts != "" {
		defaults = []string{"drive3"}
	}
	if cfg.LinkRate != 0 {
		defaults = []string{"remote3"}
	}
	if len(cfg.Dirs)+len(cfg.Targets) == 0 && !cfg.Sandboxes {
		cfg.Targets = defaults
	}
	return cfg, cmp.Or(dirsErr, fleetErr, mountsErr, filesErr)
}

// benchDirs returns the directories in the order of the command line.
func (o *benchOptions) benchDirs() (dirs []harness.Dir, err error) {
	for _, d := range o.dir {
		dirs = append(dirs, harness.Dir{Name: d.Name, Path: d.Value, Peer: o.peer.AsMap()[d.Name], Remount: o.remount.AsMap()[d.Name]})
	}
	for flag, values := range map[string]cli.Pairs{"peer": o.peer, "remount": o.remount} {
		for name := range values.AsMap() {
			if !slices.ContainsFunc(dirs, func(d harness.Dir) bool { return d.Name == name }) {
				return nil, cli.Usage("--%s names %q, but no --dir does", flag, name).WithHint("add --dir " + name + "=PATH")
			}
		}
	}
	return dirs, nil
}

// morePeers returns each directory's peers except the last, which is its Dir.Peer.
func (o *benchOptions) morePeers() map[string][]string {
	peers := map[string][]string{}
	for _, p := range o.peer {
		peers[p.Name] = append(peers[p.Name], p.Value)
	}
	for name, paths := range peers {
		peers[name] = paths[:len(paths)-1]
	}
	return peers
}

// countList reads positive numbers such as "16,100k,1M".
func countList(flag, text string) (counts []int, err error) {
	for _, word := range cli.LowerWords(text) {
		n, err := strconv.Atoi(strings.NewReplacer("k", "000", "m", "000000").Replace(word))
		if err != nil || n < 1 || strings.ContainsAny(word[:len(word)-1], "km") {
			return nil, cli.Usage("--%s has %q, but must list positive numbers", flag, word).WithHint("for example: 16,100k,1M")
		}
		counts = append(counts, n)
	}
	return counts, nil
}
