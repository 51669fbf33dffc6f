package harness

import (
	"cmp"
	"context"
	"crypto/rand"
	"embed"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/internal/platform"
)

//go:embed scenes/*.sh
var sceneScripts embed.FS

// scene is work that several sandboxes do at once. Its script defines the functions of its
// rows, and also fill (once for each store), prepare and check (in each sandbox).
type scene struct {
	name      string
	sandboxes int
	rows      []sceneRow
}

// sceneRow is one measurement. All sandboxes finish a function before any starts the next.
type sceneRow struct {
	name      string
	functions []string
}

var scenes = []scene{
	{"dataset", 16, []sceneRow{
		{"read a dataset's shards", []string{"shards"}},
		{"read a dataset's small files", []string{"samples"}},
	}},
	{"git", 8, []sceneRow{
		{"add a git worktree", []string{"register", "checkout"}},
		{"edit, commit and status, 5 times", []string{"commit"}},
	}},
	{"npm", 8, []sceneRow{
		{"npm install, empty cache", []string{"download"}},
		{"npm install, from the cache", []string{"reuse"}},
	}},
}

const (
	sharedColumn  = "shared drive"
	privateColumn = "own memory"
	sceneMount    = "/mnt/drive"
)

// fleet is a drive and the sandboxes that share it.
type fleet struct {
	cfg    *Config
	client platform.Client
	drive  string
	urls   []string // of each sandbox's API
}

// runScenes measures the scenes on the platform that the environment names.
func runScenes(ctx context.Context, cfg *Config) (report *Report, err error) {
	client, err := platform.FromEnvironment()
	if err != nil {
		return nil, usage(`run eval "$(agentdrive env)" first`, "the scenes need a running platform")
	}
	f := &fleet{cfg: cfg, client: client, drive: "bench-" + strings.ToLower(rand.Text()[:8])}
	defer func() {
		err = report.conclude(ctx, err)
		cfg.Progress("cleaning up")
		err = errors.Join(err, f.remove())
	}()
	cfg.Progress("creating sandboxes")
	if err := f.create(context.WithoutCancel(ctx), 16); err != nil { // nothing may appear after the clean-up
		return nil, err
	}
	r := &runner{cfg: cfg, report: newReport(cfg)}
	table := r.report.addTable("Sandboxes", []string{sharedColumn, privateColumn})
	table.chooseReferences()
	for _, s := range scenes {
		for run := range cfg.Runs {
			for i := range table.Columns {
				column := table.Columns[(i+run)%len(table.Columns)]
				cfg.Progress(fmt.Sprintf("%s, run %d of %d, on %s", s.name, run+1, cfg.Runs, column))
				t := &trial{runner: r, ctx: ctx, target: &target{name: column}, table: table, column: column}
				f.play(t, s, run)
				if t.err != nil {
					return r.report, fmt.Errorf("%s on %s: %w", s.name, column, t.err)
				}
			}
		}
	}
	return r.report, nil
}

// each calls do for the first n sandboxes at once, and waits for all of them.
func each(n int, do func(i int) error) error {
	var g errgroup.Group
	for i := range n {
		g.Go(func() error { return do(i) })
	}
	return g.Wait()
}

func (f *fleet) sandboxName(i int) string { return fmt.Sprint(f.drive, "-", i) }

func (f *fleet) create(ctx context.Context, n int) error {
	if err := f.client.CreateDrive(ctx, f.drive); err != nil {
		return err
	}
	f.urls = make([]string, n)
	// A sandbox's own files count as its memory.
	memory := 1024 + int(f.cfg.FileSize>>20)/2 + f.cfg.Files/100
	return each(n, func(i int) (err error) {
		f.urls[i], err = f.client.CreateSandbox(ctx, f.sandboxName(i), "blaxel/base-image:latest", memory)
		return err
	})
}

func (f *fleet) remove() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	if f.urls == nil { // the drive was not created
		return nil
	}
	err := each(len(f.urls), func(i int) error { return f.client.Delete(ctx, "/sandboxes/"+f.sandboxName(i)) })
	return errors.Join(err, f.client.Delete(ctx, "/drives/"+f.drive))
}

// play runs a scene once: with one store on the drive, or with a store in each sandbox.
func (f *fleet) play(t *trial, s scene, run int) {
	shared := t.column == sharedColumn
	common, commonErr := sceneScripts.ReadFile("scenes/common.sh")
	script, scriptErr := sceneScripts.ReadFile("scenes/" + s.name + ".sh")
	t.err = cmp.Or(commonErr, scriptErr)
	call := func(n int, function string) func() error {
		return func() error {
			return each(n, func(i int) error {
				store, members := "/tmp/store", fmt.Sprint(i)
				if shared {
					store, members = fmt.Sprint(sceneMount, "/", s.name, run), fmt.Sprintf("$(seq 0 %d)", s.sandboxes-1)
				}
				command := fmt.Sprintf("STORE=%s ME=%d MEMBERS=%s FILES=%d BYTES=%d\n%s\n%s\n%s",
					store, i, members, f.cfg.Files, f.cfg.FileSize, common, script, function)
				if err := f.client.Run(t.ctx, f.urls[i], command); err != nil {
					return fmt.Errorf("%s in sandbox %d: %w", function, i, err)
				}
				return nil
			})
		}
	}
	mount := func(i int) error { return f.client.Mount(t.ctx, f.urls[i], f.drive, sceneMount) }
	unmount := func(i int) error { return f.client.Unmount(t.ctx, f.urls[i], sceneMount) }

	if shared { // every sandbox starts on a fresh mount, also the one that fills the store
		t.do(t.repeat(1, mount))
		t.do(call(1, "fill"))
		t.do(t.repeat(1, unmount))
		t.do(func() error { return each(s.sandboxes, mount) })
	} else {
		t.do(call(s.sandboxes, "fill"))
	}
	t.do(call(s.sandboxes, "prepare"))
	t.do(func() error { return awaitIdle(t.ctx, f.cfg.Duration) })
	var samples []Sample
	for _, row := range s.rows {
		samples = append(samples, t.observe(t.repeat(len(row.functions), func(i int) error {
			return call(s.sandboxes, row.functions[i])()
		})))
	}
	t.do(call(s.sandboxes, "check"))
	for i, row := range s.rows { // only results that are right count
		t.record(seconds(fmt.Sprint(s.sandboxes, " sandboxes: ", row.name)), samples[i])
	}
	t.do(call(s.sandboxes, "reset"))
	if shared {
		t.do(func() error { return each(s.sandboxes, unmount) })
	}
}
