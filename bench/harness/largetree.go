package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"agentdrive/metaserver/meta"
)

// smallFilesName is a git repository whose branch "files" adds the directory smallFilesTree.
// smallFilesTree is also a directory beside the repository.
const smallFilesName, smallFilesTree = "small-files.git", "small-files"

// smallFile returns the path and the content of a file in that tree. A directory has ten files, as in node_modules.
func smallFile(i int) (path, content string) {
	return fmt.Sprintf("%d/%d/%d.js", i/1000, i/10, i), strings.Repeat(fmt.Sprintf("// %d\n", i), 50)
}

// gitInSmallFiles returns a git command for the repository smallFilesName.
func (s *sources) gitInSmallFiles(args ...string) []string {
	return append([]string{"git", "-C", s.path(smallFilesName), "-c", "user.name=bench", "-c", "user.email=bench@localhost", "-c", "gc.auto=0"}, args...)
}

func (s *sources) makeSmallFiles(ctx context.Context) error {
	if stat(s.path(smallFilesName)) == nil { // an earlier workload has made them
		return nil
	}
	for i := range s.cfg.Files {
		name, content := smallFile(i)
		path := filepath.Join(s.path(smallFilesTree), name)
		if err := errors.Join(ctx.Err(), os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644)); err != nil {
			return err
		}
	}
	git := s.gitInSmallFiles
	return s.run(ctx,
		[]string{"git", "init", "-q", "--initial-branch", "start", smallFilesName},
		git("commit", "-q", "--allow-empty", "-m", "start"),
		git("checkout", "-q", "-b", "files"),
		[]string{"cp", "-r", smallFilesTree, smallFilesName},
		git("add", "--all"),
		git("commit", "-q", "-m", "files"))
}

// largeTree takes a tree of small files through a fork, two merges, a removal, an undo and a rollback.
// Its drives stay until the cluster is removed, because deleting them would disturb later runs.
func largeTree(base *trial) {
	t := newTreeTrial(base)
	c, mount, token := t.target.cluster, t.target.peers[0], t.target.peers[0]+".token"
	drive := filepath.Base(t.dir)
	first, second := drive+"-a", drive+"-b"
	agentdrive := func(args ...string) func() error { return t.command(c.commandLine(args...)...) }
	copyInto := func(fork string) func() error {
		return agentdrive("cp", "-r", t.sources.path(smallFilesTree), fork+":/tree")
	}

	t.do(t.command(t.sources.gitInSmallFiles("checkout", "-q", "-B", "main", "start")...))
	gitMerge := t.observe(t.command(t.sources.gitInSmallFiles("merge", "-q", "--no-ff", "--no-edit", "files")...))
	t.record(seconds("large tree: git merge, for comparison"), gitMerge)

	t.do(agentdrive("drive", "create", drive))
	t.do(agentdrive("drive", "set", drive, "--history", "1d"))
	t.do(agentdrive("drive", "fork", drive, first))
	t.do(agentdrive("drive", "fork", drive, second))
	t.do(t.cacheSmallFiles)
	t.measure("cp -r into a fork", copyInto(first))
	merge := t.measure("merge", agentdrive("drive", "merge", first))
	merge.Value /= gitMerge.Value
	t.record(Metric{Name: "large tree: merge, of git merge", Unit: "ratio", LowerIsBetter: true}, merge)
	t.do(copyInto(second))
	t.measure("merge of the same files from another fork", agentdrive("drive", "merge", second))

	t.do(agentdrive("drive", "snapshot", drive, "full"))
	t.do(func() error {
		secret, err := output(t.ctx, "", nil, c.commandLine("token", "create", drive, "--labels", meta.LabelAuthor+"=remover")...)
		return errors.Join(err, os.WriteFile(token, secret, 0o600))
	})
	t.do(func() error { return c.run("mount", drive, mount, "--token-file", token) })
	if t.err != nil {
		return
	}
	defer func() { t.err = errors.Join(t.err, c.run("umount", mount)) }()
	tree := filepath.Join(mount, "tree")
	t.checkTree(tree)
	t.measure("rm -rf", func() error { return errors.Join(t.command("rm", "-rf", tree)(), c.run("sync", mount)) })
	t.measure("undo of rm -rf", agentdrive("drive", "undo", drive, "--by", "remover"))
	t.checkTree(tree)
	t.measure("rollback", agentdrive("drive", "rollback", drive, "--at", "full"))
	t.checkTree(tree)
}

// treeTrial is a trial that also records what each step costs the servers and their other users.
type treeTrial struct {
	*trial
	metadata, servers []procfs.Proc
}

// newTreeTrial also measures the target's idle load: the CPUs that the servers use for the neighbour alone.
// Only the first run can do that, because a later run starts during the deferred work of the run before.
func newTreeTrial(base *trial) *treeTrial {
	t := &treeTrial{trial: base}
	t.metadata = processesOf(t.target.processMark, metaRole, "up") // the servers of a single node run inside "up"
	t.servers = slices.Concat(t.metadata, processesOf(t.target.processMark, chunkRole))
	if t.round > 0 {
		return t
	}
	stop := watchNeighbour(t.path("neighbour"), nil)
	t.target.idleLoad = t.load()
	seen := stop()
	t.do(func() error { return seen.err })
	return t
}

// load returns how many CPUs the servers use during twice the configured duration.
func (t *treeTrial) load() float64 {
	before, start := processorSeconds(t.servers), time.Now()
	time.Sleep(2 * t.cfg.Duration)
	return (processorSeconds(t.servers) - before) / time.Since(start).Seconds()
}

// cacheSmallFiles reads the local tree. A large tree leaves the page cache while git works, and a copy would then measure the local disk.
func (t *treeTrial) cacheSmallFiles() error {
	for i := range t.cfg.Files {
		name, _ := smallFile(i)
		if _, err := os.ReadFile(filepath.Join(t.sources.path(smallFilesTree), name)); err != nil {
			return err
		}
	}
	return nil
}

// checkTree reads the first and the last file of the tree.
func (t *treeTrial) checkTree(tree string) {
	for _, i := range []int{0, t.cfg.Files - 1} {
		t.do(func() error {
			name, want := smallFile(i)
			got, err := os.ReadFile(filepath.Join(tree, name))
			if err == nil && string(got) != want {
				err = fmt.Errorf("%s has the wrong content", filepath.Join(tree, name))
			}
			return err
		})
	}
}

// measure records the time of a step. The other rows also cover the work that the servers do after the step has returned.
func (t *treeTrial) measure(name string, step func() error) Sample {
	name = "large tree: " + name
	t.awaitQuiet()
	before, start := processorSeconds(t.servers), time.Now()
	stop, stopLocal := watchNeighbour(t.path("neighbour"), t.metadata), watchNeighbour(t.sources.path("neighbour"), nil)
	s := t.observe(step)
	t.awaitQuiet()
	seen, local := stop(), stopLocal()
	used := max(processorSeconds(t.servers)-before-t.target.idleLoad*time.Since(start).Seconds(), 0)
	t.do(func() error { return errors.Join(seen.err, local.err) })
	t.record(seconds(name), s)
	cost := func(row, unit string, value float64) {
		t.record(Metric{Name: name + ", " + row, Unit: unit, LowerIsBetter: true}, Sample{Value: value})
	}
	cost("servers' processor time for each file", "µs", used*1e6/float64(t.cfg.Files))
	cost("leader's peak memory", "MiB", float64(seen.peakBytes)/(1<<20))
	cost("another drive's longest fsync", "ms", seen.longestSync.Seconds()*1e3)
	cost("local disk's longest fsync", "ms", local.longestSync.Seconds()*1e3)
	return s
}

// scrubLoad is the part of a CPU with which a metadata server checks its store. That work has no end, because each compaction restarts it.
const scrubLoad = 0.05

// awaitQuiet waits until the servers' load is close to their idle load, but not forever.
func (t *treeTrial) awaitQuiet() {
	quiet := t.target.idleLoad + 0.05 + scrubLoad*float64(len(t.metadata))
	for range 60 {
		if t.err != nil || t.ctx.Err() != nil || t.load() < quiet {
			return
		}
	}
}

// processesOf returns the marked processes that run one of the subcommands.
func processesOf(mark string, subcommands ...string) []procfs.Proc {
	return slices.DeleteFunc(markedProcesses(mark), func(p procfs.Proc) bool {
		args, _ := p.CmdLine()
		return len(args) < 2 || !slices.Contains(subcommands, args[1])
	})
}

func processorSeconds(processes []procfs.Proc) (sum float64) {
	for _, p := range processes {
		stat, _ := p.Stat() // a process that has exited counts as nothing
		sum += stat.CPUTime()
	}
	return sum
}

// neighbourView is what watchNeighbour has seen.
type neighbourView struct {
	longestSync time.Duration
	peakBytes   int // of the largest metadata server, which is the leader while it plans a merge
	err         error
}

// watchNeighbour writes and syncs a file ten times a second, and samples the memory of the metadata servers, until stop is called.
func watchNeighbour(path string, metadata []procfs.Proc) (stop func() neighbourView) {
	stopped, result := make(chan struct{}), make(chan neighbourView, 1)
	go func() {
		var seen neighbourView
		defer func() { result <- seen }()
		for seen.err == nil {
			start := time.Now()
			seen.err = writeSynced(path)
			seen.longestSync = max(seen.longestSync, time.Since(start))
			for _, p := range metadata {
				stat, _ := p.Stat()
				seen.peakBytes = max(seen.peakBytes, stat.ResidentMemory())
			}
			select {
			case <-stopped:
				return
			case <-time.After(100 * time.Millisecond):
			}
		}
	}()
	return func() neighbourView {
		close(stopped)
		return <-result
	}
}
