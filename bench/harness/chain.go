package harness

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// forkChains measures two chains of forks, each with half as many generations as the tree has files.
func forkChains(t *trial) {
	for _, ancestors := range []string{"kept", "deleted"} {
		c := &chain{trial: t, name: filepath.Base(t.dir) + "-" + ancestors, row: "chain, ancestors " + ancestors + ": ", deleting: ancestors == "deleted"}
		c.measure(max(2, t.cfg.Files/2))
	}
}

// chain is the drives of an agent that continues in a fork after each small edit.
type chain struct {
	*trial
	name, row string
	deleting  bool      // each drive, once it has a fork
	forkTimes []float64 // in seconds, one for each generation so far
}

func (c *chain) drive(generation int) string { return fmt.Sprint(c.name, "-", generation) }

func (c *chain) agentdrive(args ...string) {
	c.do(c.command(c.target.cluster.commandLine(args...)...))
}

func (c *chain) measure(generations int) {
	c.agentdrive("drive", "create", c.drive(0))
	c.agentdrive("cp", "-r", c.sources.path(smallFilesTree), c.drive(0)+":/tree")
	c.extend()
	first := c.firstFind()
	c.record(seconds(c.row+"first find at depth 1"), first)
	for len(c.forkTimes) < generations && c.err == nil {
		c.extend()
	}
	last := c.firstFind()
	if c.err != nil {
		return
	}
	c.record(seconds(c.row+"first find at the end"), last)
	c.record(Metric{Name: c.row + "first find at the end, of depth 1", Unit: "ratio", LowerIsBetter: true}, Sample{Value: last.Value / first.Value})
	fork := func(row string, took float64) {
		c.record(Metric{Name: c.row + row, Unit: "ms", LowerIsBetter: true}, Sample{Value: took * 1e3})
	}
	lastTenth := slices.Sorted(slices.Values(c.forkTimes[generations*9/10:]))
	fork("fork at depth 1", c.forkTimes[0])
	fork("fork at the end", lastTenth[len(lastTenth)/2])
	fork("longest fork", slices.Max(c.forkTimes))
}

// extend forks the newest drive, and rewrites one file in the fork.
func (c *chain) extend() {
	parent, began := len(c.forkTimes), time.Now()
	fork := c.drive(parent + 1)
	c.agentdrive("drive", "fork", c.drive(parent), fork)
	c.forkTimes = append(c.forkTimes, time.Since(began).Seconds())
	name, content := c.edit(parent + 1)
	c.do(func() error { return os.WriteFile(c.path("edit"), []byte(content), 0o644) })
	c.agentdrive("cp", c.path("edit"), fork+":/tree/"+name)
	if c.deleting {
		c.agentdrive("drive", "delete", c.drive(parent))
	}
}

// edit returns the file that a generation rewrites, and its new content.
func (c *chain) edit(generation int) (name, content string) {
	name, content = smallFile(2 * (generation - 1) % c.cfg.Files)
	return name, fmt.Sprintln(content, "// generation", generation)
}

// firstFind returns the median time of find in five new mounts of the newest drive.
func (c *chain) firstFind() Sample {
	mount := c.target.peers[0]
	samples := make([]Sample, 5)
	for i := range samples {
		c.do(func() error { return c.target.cluster.run("mount", c.drive(len(c.forkTimes)), mount) })
		if c.err != nil {
			break
		}
		var listing []byte
		samples[i] = c.observe(func() (err error) {
			listing, err = output(c.ctx, mount, nil, "find", "tree", "-type", "f")
			return err
		})
		c.do(func() error { return c.check(mount, strings.Count(string(listing), "\n")) })
		c.err = errors.Join(c.err, c.target.cluster.run("umount", mount))
	}
	slices.SortFunc(samples, func(a, b Sample) int { return cmp.Compare(a.Value, b.Value) })
	return samples[len(samples)/2]
}

// check fails unless a mount of the newest drive has all files, and the edits of all generations.
func (c *chain) check(mount string, files int) error {
	if files != c.cfg.Files {
		return fmt.Errorf("find has listed %d files, want %d", files, c.cfg.Files)
	}
	edits := map[string]string{}
	for generation := range len(c.forkTimes) {
		name, content := c.edit(generation + 1)
		edits[name] = content
	}
	for name, want := range edits {
		if got, err := os.ReadFile(filepath.Join(mount, "tree", name)); err != nil || string(got) != want {
			return errors.Join(fmt.Errorf("%s has lost its edit", name), err)
		}
	}
	return nil
}
