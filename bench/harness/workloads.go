package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
)

// workload is a sequence of measurements that share their files.
type workload struct {
	name     string
	run      func(*trial)
	programs []string
	// optional finds the programs of a workload that is left out without them, unless it is named.
	optional func() (dir string, err error)
	prepare  func(*sources, context.Context) error
	peers    int  // how many mounts it needs besides the first
	durable  bool // meaningless without a working fsync
	tenants  bool // it creates drives and leaves much data in them
	grows    bool // it adds mounts by itself, up to the largest of Config.FleetMounts
	ifNamed  bool // it is not in the default set

	containers bool // it needs the mount daemon of sandboxes
}

const manyPeers = 15

var workloads = []workload{
	{name: "fio", run: fioJobs, programs: []string{"fio"}},
	{name: bulkWorkload, run: bulk, durable: true, ifNamed: true},
	{name: "shared-pages", run: sharedPages, containers: true, ifNamed: true},
	{name: "write64k", run: write64K, programs: []string{"fio"}, durable: true, ifNamed: true},
	{name: "coldread", run: coldRead, programs: []string{"fio"}, ifNamed: true},
	{name: "fsync4k", run: fsync4K, programs: []string{"fio"}, durable: true, ifNamed: true},
	{name: "metadata", run: metadata},
	{name: "tree", run: sourceTree, programs: []string{"tar", "grep", "find"}, prepare: (*sources).makeLargeArchive},
	{name: "git", run: git, programs: []string{"tar", "git"}, prepare: (*sources).makeRepository},
	{name: "sqlite", run: sqlite, programs: []string{"sqlite3"}, durable: true},
	{name: "sqlite-wal", run: sqliteWAL, programs: []string{"sqlite3"}, peers: 3, ifNamed: true},
	{name: "pgbench", run: pgbench, optional: findPostgres, durable: true},
	{name: "npm", run: npm, programs: []string{"tar", "npm"}, prepare: (*sources).makeNPMPackage},
	{name: "pip", run: pip, programs: []string{"tar", "pip3"}, prepare: (*sources).makeWheel},
	{
		name: "workday", run: workday, prepare: (*sources).makeWorkspace, ifNamed: true,
		programs: []string{"tar", "git", "rg", "find", "python3", "node", "npm"},
	},
	{name: "handover", run: handOver, peers: 1},
	{name: "sharing", run: sharing, peers: 1},
	{name: "sharing16", run: sharing, peers: manyPeers},
	{name: "counter16", run: sharedCounter, peers: manyPeers},
	{name: "log16", run: sharedLog, peers: manyPeers},
	{name: "poll16", run: awaitedFile, peers: manyPeers},
	{name: "contention", run: contention, peers: 1},
	{name: "fleet", run: taskRoutine.measure, grows: true, ifNamed: true},
	{name: "team", run: teamRoutine.measure, grows: true, ifNamed: true},
	{name: "fairness", run: fairness, tenants: true, ifNamed: true},
	{name: "large-tree", run: largeTree, programs: []string{"git"}, prepare: (*sources).makeSmallFiles, tenants: true, ifNamed: true},
	{name: "chain", run: forkChains, programs: []string{"git", "find"}, prepare: (*sources).makeSmallFiles, tenants: true, ifNamed: true},
	{name: "watch", run: watch, tenants: true, ifNamed: true},
}

// WorkloadNames lists the workloads in the order in which they run.
func WorkloadNames() (names []string) {
	for _, w := range workloads {
		names = append(names, w.name)
	}
	return names
}

// selectWorkloads returns the chosen workloads, after checking that they can run. It notes in
// the report which ones it leaves out.
func selectWorkloads(cfg *Config, report *Report) (selected []workload, err error) {
	peers := 0
	for _, d := range cfg.Dirs {
		peers = max(peers, len(cfg.peersOf(d)))
	}
	builtIn := slices.ContainsFunc(cfg.Targets, hasClusterKey)
	if builtIn || slices.ContainsFunc(cfg.Targets, hasToken) || slices.ContainsFunc(cfg.Targets, hasContainers) {
		peers = cfg.builtInPeers()
	}
	for _, w := range workloads {
		named := slices.Contains(cfg.Workloads, w.name)
		if cfg.growth() || (len(cfg.Workloads) > 0 || w.ifNamed) && !named {
			continue
		}
		if w.grows {
			w.peers = slices.Max(cfg.fleetMounts()) - 1
		}
		if w.containers && !slices.ContainsFunc(cfg.Targets, hasContainers) {
			return nil, usage("add --targets containers or --targets containers3", "workload %s needs the mount daemon of sandboxes", w.name)
		}
		if w.tenants && !builtIn {
			return nil, usage("add --targets drive or --targets drive3", "workload %s needs a cluster of its own", w.name)
		}
		if named && w.peers > peers {
			count := "two"
			if w.peers > 1 {
				count = fmt.Sprint(w.peers + 1)
			}
			return nil, usage("add --peer NAME=PATH for each further mount, or --targets drive",
				"workload %s needs %s mounts of one filesystem", w.name, count)
		}
		const install = "install it, or choose other workloads with --workloads"
		if w.optional != nil {
			if _, err := w.optional(); err != nil && named {
				return nil, errs.E("", errs.NotExist, "", err).WithHint(install)
			} else if err != nil {
				report.note("Not measured: " + err.Error() + ".")
				continue
			}
		}
		for _, program := range w.programs {
			if _, err := exec.LookPath(program); err != nil {
				return nil, errs.E("", errs.NotExist, fmt.Sprintf("workload %s needs %s", w.name, program), nil).WithHint(install)
			}
		}
		selected = append(selected, w)
	}
	if cfg.Tree != "" {
		cfg.Tree, err = existingDir(cfg.Tree)
	}
	return selected, err
}

var page = []byte(strings.Repeat("0123456789abcdef", 256))

func writeSynced(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = f.Write(page)
	return errors.Join(err, f.Sync(), f.Close())
}

func stat(path string) error {
	_, err := os.Lstat(path)
	return err
}

func metadata(t *trial) {
	n, synced := t.cfg.Files, t.cfg.Files/10
	file := func(dir string, i int) string { return fmt.Sprintf("%s/%s/f%06d", t.dir, dir, i) }
	create := func(dir string, count int) func() error {
		return t.repeat(count, func(i int) error { return os.WriteFile(file(dir, i), page, 0o644) })
	}
	statAll := t.repeat(n, func(i int) error { return stat(file("flat", i)) })
	t.do(t.command("mkdir", "flat", "synced", "0", "1", "2", "3"))

	t.rate(ops("create + write 4 KiB"), n, create("flat", n))
	t.rate(ops("first read of own 4 KiB files"), n, t.repeat(n, func(i int) error {
		data, err := os.ReadFile(file("flat", i))
		if err == nil && !slices.Equal(data, page) {
			err = fmt.Errorf("%s has the wrong content", file("flat", i))
		}
		return err
	}))
	t.do(statAll) // a read makes the kernel ask for the access time again
	t.record(ops("stat, warm"), perSecond(n, t.repeatedly(statAll)))
	statMissing := t.repeat(n, func(int) error {
		if err := stat(t.path("missing")); !errors.Is(err, fs.ErrNotExist) {
			return cmp.Or(err, fs.ErrExist)
		}
		return nil
	})
	t.record(ops("stat of a missing name"), perSecond(n, t.repeatedly(statMissing)))
	t.rate(ops("create + write 4 KiB, 4 threads"), n/4*4, func() error {
		var g errgroup.Group
		for thread := range 4 {
			g.Go(create(fmt.Sprint(thread), n/4))
		}
		return g.Wait()
	})
	renameAll := func(from, to string) Sample {
		rename := func(i int) error { return os.Rename(file("flat", i)+from, file("flat", i)+to) }
		return perSecond(n, t.observe(t.repeat(n, rename)))
	}
	ownRenames := renameAll("", ".new")
	t.record(ops("rename"), ownRenames)
	t.rate(durableOps("create + write 4 KiB + fsync"), synced, t.repeat(synced, func(i int) error { return writeSynced(file("synced", i)) }))
	t.rate(durableOps("write + fsync + rename"), synced, t.repeat(synced, func(i int) error {
		if err := writeSynced(t.path("synced/tmp")); err != nil {
			return err
		}
		return os.Rename(t.path("synced/tmp"), file("synced", i))
	}))
	t.do(t.command("rm", "-r", "synced", "0", "1", "2", "3"))
	if t.remount() {
		s := renameAll(".new", "")
		t.record(ops("fresh mount: rename"), s)
		s.Value /= ownRenames.Value
		t.record(Metric{Name: "fresh mount: rename, of renaming own files", Unit: "ratio"}, s)
		t.remount()
		t.rate(ops("fresh mount: stat by name"), n, statAll)
		t.remount()
		order := rand.New(rand.NewPCG(1, 1)).Perm(n)
		t.rate(ops("fresh mount: unlink by name"), n, t.repeat(n, func(i int) error { return os.Remove(file("flat", order[i])) }))
	}
}

func sourceTree(t *trial) {
	grep := func() error {
		var exit *exec.ExitError
		err := t.command("grep", "-r", "text that is in no file 5f1d", "tree")()
		if errors.As(err, &exit) && exit.ExitCode() == 1 { // no match
			return nil
		}
		return err
	}
	t.do(t.command("mkdir", "tree"))
	t.elapsed("untar", t.command("tar", "-xf", t.sources.large().path(archiveName), "-C", "tree"))
	t.do(grep)
	t.record(seconds("grep -r, warm"), t.repeatedly(grep))
	find := t.command("find", "tree", "-newermt", "2100-01-01")
	t.do(find) // as in metadata, the reads have made the kernel drop the attributes
	t.record(seconds("find, warm"), t.repeatedly(find))
	t.elapsed("cp -r", t.command("cp", "-r", "tree", "copy"))
	t.elapsed("rm -rf of own files", t.command("rm", "-rf", "copy"))
	if t.remount() {
		t.elapsed("fresh mount: grep -r", grep)
		t.remount()
		t.elapsed("fresh mount: rm -rf", t.command("rm", "-rf", "tree"))
	}
}

func git(t *trial) {
	status := func() error {
		out, err := output(t.ctx, t.path("clone"), nil, "git", "status", "--porcelain")
		if err == nil && len(out) > 0 {
			err = fmt.Errorf("git status reports changes in a new clone: %.200s", out)
		}
		return err
	}
	t.elapsed("git clone", t.command("git", "clone", "-q", "--no-local", t.sources.path(repositoryName), "clone"))
	// git rereads every file that is not older than the index, by whole seconds.
	t.do(t.command("sleep", "1"))
	t.do(status)
	t.record(seconds("git status, warm"), t.repeatedly(status))
	if t.remount() {
		t.elapsed("fresh mount: git status", status)
	}
	t.do(t.command("git", "init", "-q", "new"))
	t.do(t.command("tar", "-xf", t.sources.path(archiveName), "-C", "new"))
	t.elapsed("git add + commit", t.command("sh", "-ec",
		"cd new; git add --all --force; git -c user.name=bench -c user.email=bench@localhost -c gc.auto=0 commit -q -m tree"))
}

func sqlite(t *trial) {
	n := t.cfg.Files / 2
	script := "PRAGMA journal_mode=DELETE; PRAGMA synchronous=FULL; CREATE TABLE t(a TEXT);\n" +
		strings.Repeat("INSERT INTO t VALUES('a short row');\n", n)
	t.do(func() error { return os.WriteFile(t.path("script.sql"), []byte(script), 0o644) })
	t.rate(durableOps("SQLite commits"), n, t.command("sqlite3", "-bail", "db", ".read script.sql"))
}

func npm(t *trial) {
	t.elapsed("npm install", t.command("npm", "install", "--offline", "--no-audit", "--no-fund", "--no-update-notifier",
		"--ignore-scripts", "--prefix", ".", "--cache", t.sources.path("npm-cache"), t.sources.path(npmPackageName)))
}

// pip installs with --prefix, because with --target it unpacks in TMPDIR first.
func pip(t *trial) {
	t.elapsed("pip install", t.command("pip3", "install", "--isolated", "--quiet", "--no-index", "--no-compile", "--no-cache-dir",
		"--disable-pip-version-check", "--ignore-installed", "--prefix", "site", t.sources.path(wheelName)))
}
