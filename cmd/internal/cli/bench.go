package cli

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
)

func benchCommands() []*Command {
	flags := []Flag{
		{Name: "dir", Type: Pairs, Value: "NAME=PATH", Help: "measure an existing directory (repeatable)"},
		{Name: "peer", Type: Pairs, Value: "NAME=PATH", Help: "the same directory through a second mount, for the two-mount workloads"},
		{Name: "remount", Type: Pairs, Value: "NAME=COMMAND", Help: "shell command that unmounts and mounts a directory, for the fresh-mount results"},
		{
			Name: "targets", Type: Text, Value: "LIST",
			Help: "targets to set up, from " + strings.Join(harness.TargetNames(),
				", ") + " (default without --dir: drive,volume,limit,ext4)",
		},
		{Name: "workloads", Type: Text, Value: "LIST", Help: "workloads to run, from " + strings.Join(harness.WorkloadNames(), ", ") + " (default: all)"},
		{Name: "runs", Type: Number, Value: "N", Default: "3", Help: "runs of each workload"},
		{Name: "files", Type: Number, Value: "N", Default: "2000", Help: "number of files in the metadata workload and the generated source tree"},
		{Name: "size", Type: Size, Value: "SIZE", Help: "size of fio's file (default: 128MiB)"},
		{Name: "duration", Type: Duration, Value: "TIME", Default: "1s", Help: "length of each time-based measurement"},
		{Name: "tree", Type: Text, Value: "DIR", Help: "use this source tree instead of a generated one"},
		{Name: "quick", Help: "change the defaults to --runs 1 --files 300 --size 32MiB --duration 300ms"},
		{Name: "growth-mounts", Type: Text, Value: "LIST", Help: "instead of the workloads, measure a drive with these numbers of mounts"},
		{Name: "growth-files", Type: Text, Value: "LIST", Help: "instead of the workloads, measure a drive with these numbers of files"},
		{Name: "scratch", Type: Text, Value: "DIR", Help: "where to put disk images and other temporary files (default: $TMPDIR or /tmp)"},
		{Name: "html", Type: Text, Value: "FILE", Help: "also write a report with charts"},
	}
	for i := range flags {
		flags[i].NoEnv = true
	}
	return []*Command{{
		Name: "bench", Run: runBench, Flags: flags, Summary: "compare the speed of filesystems",
		Help: `Runs fio, metadata operations and developer tools on several filesystems in turn, and prints the
medians as Markdown tables.

Without --dir, it sets up a drive, a volume, a journaled ext4 and an in-memory FUSE filesystem (the limit), and
removes them afterwards. This requires root. Existing clusters are not touched.`,
		Examples: []Example{
			{Line: "agentdrive bench --html report.html"},
			{"agentdrive bench --dir drive=/mnt/work --dir local=/var/tmp --workloads git,sqlite", "compare two existing directories"},
			{"agentdrive bench --growth-mounts 1,16,64 --growth-files 100k,1M", "rate and memory as a drive grows"},
		},
	}, {
		Name: harness.LimitCommand, Hidden: true, Summary: "serve the in-memory reference filesystem of bench",
		Args: []Arg{{Name: "DIR", Help: "the mount point"}},
		Run: func(ctx context.Context, a *App, in *Input) error {
			return memfs.Serve(ctx, in.Args[0], func() { _ = a.print("ready\n") })
		},
	}}
}

func runBench(ctx context.Context, a *App, in *Input) error {
	cfg, err := benchConfig(in)
	if err != nil {
		return err
	}
	if cfg.Program, err = os.Executable(); err != nil {
		return err
	}
	page := in.text("html")
	if info, err := os.Stat(page); page != "" && (err == nil && info.IsDir() || unix.Access(filepath.Dir(page), unix.W_OK) != nil) {
		return usage("cannot write the report to %q", page).WithHint("give --html a file in a writable directory")
	}
	start := time.Now()
	cfg.Version = a.Version
	cfg.Progress = func(message string) { a.note("%4.0fs %s", time.Since(start).Seconds(), message) }
	report, err := harness.Run(ctx, cfg)
	if report == nil {
		return err
	}
	err = errors.Join(err, a.result(report, "%s", strings.TrimSuffix(report.Markdown(), "\n")))
	if page != "" {
		var html bytes.Buffer
		err = errors.Join(err, report.WriteHTML(&html), os.WriteFile(page, html.Bytes(), 0o644))
	}
	return err
}

// commaList splits a flag's value, ignoring spaces and letter case.
func commaList(value string) []string {
	return strings.Fields(strings.ReplaceAll(strings.ToLower(value), ",", " "))
}

func benchConfig(in *Input) (cfg harness.Config, err error) {
	if !in.given["size"] {
		in.values["size"] = strconv.Itoa(128 << 20)
	}
	for name, value := range map[string]string{"runs": "1", "files": "300", "size": strconv.Itoa(32 << 20), "duration": "300ms"} {
		if in.bool("quick") && !in.given[name] {
			in.values[name] = value
		}
	}
	cfg = harness.Config{
		Scratch: in.text("scratch"), Tree: in.text("tree"),
		Targets: commaList(in.text("targets")), Workloads: commaList(in.text("workloads")),
		Runs: in.number("runs"), Files: in.number("files"), FileSize: *in.limit("size"), Duration: in.duration("duration"),
	}
	var dirsErr, mountsErr, filesErr error
	cfg.Dirs, dirsErr = benchDirs(in)
	cfg.GrowthMounts, mountsErr = countList(in, "growth-mounts")
	cfg.GrowthFiles, filesErr = countList(in, "growth-files")
	defaults := []string{"drive", "volume", "limit", "ext4"}
	if len(cfg.GrowthMounts)+len(cfg.GrowthFiles) > 0 {
		defaults = defaults[:1]
		for _, name := range []string{"workloads", "files", "size", "tree"} {
			if in.given[name] {
				return cfg, usage("--%s does not apply to a growth measurement", name).WithHint("run the workloads with a separate command")
			}
		}
	}
	if len(cfg.Dirs)+len(cfg.Targets) == 0 {
		cfg.Targets = defaults
	}
	return cfg, cmp.Or(dirsErr, mountsErr, filesErr)
}

// benchDirs returns the directories in the order of the command line.
func benchDirs(in *Input) (dirs []harness.Dir, err error) {
	for pair := range strings.SplitSeq(in.text("dir"), pairEnd) {
		if name, path, ok := strings.Cut(pair, "="); ok {
			dirs = append(dirs, harness.Dir{Name: name, Path: path, Peer: in.pairs("peer")[name], Remount: in.pairs("remount")[name]})
		}
	}
	for _, flag := range []string{"peer", "remount"} {
		for name := range in.pairs(flag) {
			if !slices.ContainsFunc(dirs, func(d harness.Dir) bool { return d.Name == name }) {
				return nil, usage("--%s names %q, but no --dir does", flag, name).WithHint("add --dir " + name + "=PATH")
			}
		}
	}
	return dirs, nil
}

// countList reads positive numbers such as "16,100k,1M".
func countList(in *Input, flag string) (counts []int, err error) {
	for _, word := range commaList(in.text(flag)) {
		n, err := strconv.Atoi(strings.NewReplacer("k", "000", "m", "000000").Replace(word))
		if err != nil || n < 1 || strings.ContainsAny(word[:len(word)-1], "km") {
			return nil, usage("--%s has %q, but must list positive numbers", flag, word).WithHint("for example: 16,100k,1M")
		}
		counts = append(counts, n)
	}
	return counts, nil
}
