package harness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"
)

// measureGrowth measures one drive with more and more mounts, then with more and more files.
func (r *runner) measureGrowth(ctx context.Context, drive *target) error {
	t := &trial{runner: r, ctx: ctx, target: drive, dir: drive.dir}
	t.growMounts(slices.Compact(slices.Sorted(slices.Values(r.cfg.GrowthMounts))))
	t.growFiles(slices.Compact(slices.Sorted(slices.Values(r.cfg.GrowthFiles))))
	return t.err
}

// growthTable starts a table with a column for each count.
func (t *trial) growthTable(what string, counts []int) {
	var columns []string
	for _, n := range counts {
		columns = append(columns, fmt.Sprint(n))
	}
	if len(counts) > 0 {
		t.table = t.report.addTable(fmt.Sprintf("Growth of %s by number of %s", t.target.name, what), columns)
	}
}

// recordMemory splits the memory in s between the mounts and the servers.
func (t *trial) recordMemory(when string, s Sample, mounts []string) {
	var clients float64
	for _, dir := range mounts {
		clients += residentMiB(dir)
	}
	t.record(Metric{Name: "memory of mounts" + when, Unit: "MiB", LowerIsBetter: true}, Sample{Value: clients})
	t.record(Metric{Name: "memory of servers" + when, Unit: "MiB", LowerIsBetter: true}, Sample{Value: s.Memory - clients})
}

// growMounts has every mount create files in a directory of its own.
func (t *trial) growMounts(counts []int) {
	t.growthTable("mounts", counts)
	mounts := []string{t.target.dir}
	for _, n := range counts {
		t.column = fmt.Sprint(n)
		t.cfg.Progress(t.column + " mounts")
		for len(mounts) < n && t.err == nil {
			dir := fmt.Sprint(t.target.dir, "-", len(mounts))
			t.do(func() error { return t.target.cluster.mount(dir) })
			mounts = append(mounts, dir)
		}
		measure := func(name string, write func(path string) error) Sample {
			var loops []func(int) error
			for _, mount := range mounts {
				t.do(func() error {
					dir, err := os.MkdirTemp(mount, "mounts-")
					loops = append(loops, func(i int) error { return write(fmt.Sprint(dir, "/", i)) })
					return err
				})
			}
			_, s := t.concurrently(loops...)
			t.record(ops(name+", all mounts together"), s)
			for _, mount := range mounts {
				t.do(func() error { return t.target.cluster.run("sync", mount) })
			}
			return s
		}
		for range t.cfg.Runs {
			measure("create + write 4 KiB + fsync", writeSynced)
			s := measure("create + write 4 KiB", func(path string) error { return os.WriteFile(path, page, 0o644) })
			t.recordMemory("", s, mounts)
		}
	}
	for _, dir := range mounts[1:] {
		t.do(func() error { return t.target.cluster.unmount(dir) })
	}
}

// growFiles fills the drive with empty files up to each count in turn.
func (t *trial) growFiles(counts []int) {
	const perDir, threads = 1000, 4
	t.growthTable("files", counts)
	dir := func(i int) string { return t.path(fmt.Sprint("files-", i/perDir)) }
	file := func(i int) string { return fmt.Sprint(dir(i), "/", i) }
	fill := func(from, to int) error {
		g, ctx := errgroup.WithContext(t.ctx)
		g.SetLimit(threads)
		for first := from; first < to && ctx.Err() == nil; first += perDir - first%perDir {
			if first%(50*perDir) == 0 {
				t.cfg.Progress(fmt.Sprintf("%d of %d files", first, to))
			}
			g.Go(func() error {
				if err := os.MkdirAll(dir(first), 0o755); err != nil {
					return err
				}
				return t.repeat(min(perDir-first%perDir, to-first), func(i int) error { return os.WriteFile(file(first+i), nil, 0o644) })()
			})
		}
		return g.Wait()
	}
	created := 0
	for _, n := range counts {
		t.column = fmt.Sprint(n)
		s := t.observe(func() error { return fill(created, n) })
		s.Value = float64(n-created) / s.Value
		t.record(ops("create empty files, 4 threads"), s)
		t.recordMemory(" after creating", s, []string{t.target.dir})
		created = n
		for range t.cfg.Runs {
			t.remount()
			_, s := t.concurrently(func(int) error { return stat(file(rand.IntN(n))) })
			t.record(ops("fresh mount: stat of random files"), s)
		}
	}
}
