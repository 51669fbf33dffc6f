package harness

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

// The columns of the overlays' workday.
const (
	firstAgent   = "first"
	furtherAgent = "further"
	warmedAgent  = "warmed"
	ext4Agent    = "ext4"
)

const (
	// bareDrive is the workspace without node_modules.
	bareDrive = "bare"

	editThreeFiles = "for file in " + notesFile + " main.js main.py; do echo >>$file; done"

	// The workspace's Python environment belongs to the host's Python, which the image lacks.
	remakeVenv = `mv venv/lib/*/site-packages packages; rm -r venv; find packages -name __pycache__ -prune -exec rm -r {} +
		python3 -m venv --without-pip venv; mv -T packages venv/lib/*/site-packages; venv/bin/python -m compileall -q venv/lib`
)

// overlays measures the workday and commits in sandboxes with overlays. The reference is ext4 in another such sandbox.
type overlays struct {
	*starts
	env *environment
}

func (r *runner) measureOverlays(ctx context.Context, e *environment) error {
	table := r.report.addTable("Overlays", []string{firstAgent, furtherAgent, warmedAgent, ext4Agent})
	table.chooseReferences()
	commits := r.report.addTable("Commits", r.cfg.Targets)
	o := &overlays{&starts{trial: &trial{runner: r, ctx: ctx, target: &target{}, table: commits, column: r.cfg.Targets[0]}}, e}
	r.cfg.Progress("preparing the workspace")
	o.do(func() error { return o.startCluster(e) })
	o.prepare()
	for ; o.round < r.cfg.Runs && o.err == nil; o.round++ {
		r.cfg.Progress(fmt.Sprintf("overlays, run %d of %d", o.round+1, r.cfg.Runs))
		o.workOnExt4(table)
		o.workInOverlays(table)
		o.commits()
	}
	return o.err
}

// cli runs a command of the cluster's program.
func (o *overlays) cli(args ...string) { o.do(o.command(o.cluster.commandLine(args...)...)) }

func (o *overlays) create(labels map[string]string) (box agentSandbox) {
	box = agentSandbox{ctx: o.ctx, client: o.client, name: fmt.Sprint("agent-", o.created.Add(1))}
	o.do(func() (err error) {
		box.url, err = o.client.CreateLabeled(o.ctx, box.name, startsImage, agentMiB, labels)
		return err
	})
	return box
}

func (o *overlays) createOverlay(drive string, warm bool) agentSandbox {
	return o.create(map[string]string{"agentdrive-overlay": drive + "@v1=" + agentDir, "agentdrive-overlay-warm": fmt.Sprint(warm)})
}

// prepare builds the workspace. It leaves a sandbox, which keeps the image mounted and its tools cached.
func (o *overlays) prepare() {
	o.do(func() error { return o.sources.makeWorkspace(o.ctx) })
	box, workspace := o.create(nil), o.sources.path(workspaceName)
	o.do(func() error { return box.attach(workspace) })
	o.do(box.shell(remakeVenv))
	o.do(box.shell("git status; rg --version; node main.js; npm ci --dry-run --offline --no-audit"))
	o.do(o.command("tar", "-cf", o.sources.path(workspaceArchive), "-C", workspace, "."))
	o.createBase(bareDrive, "--exclude=./node_modules")
}

// createBase creates a drive with the workspace, and its snapshot v1. No cache has the contents of its files.
func (o *overlays) createBase(drive string, tarFlags ...string) {
	o.cli("drive", "create", drive)
	o.inMount(drive, func(dir string) { o.unpackWorkspace(dir, tarFlags...) })
	o.cli("drive", "snapshot", drive, "v1")
	o.do(func() error { return evictFiles(o.cluster.data) })
}

// inMount mounts a drive on the host, without the disk cache that the host's sandboxes use.
func (o *overlays) inMount(drive string, use func(dir string)) {
	dir := filepath.Join(o.env.dir, "mount")
	o.cli("mount", drive, dir, "--cache-size", "0")
	if o.err == nil {
		use(dir)
		o.err = errors.Join(o.err, o.cluster.run("umount", dir))
	}
}

// workOnExt4 takes a new file system, because the sandbox of the previous run may still hold the old one.
func (o *overlays) workOnExt4(table *Table) {
	dir := filepath.Join(o.env.dir, fmt.Sprint("ext4-", o.round))
	var remount func() error
	o.do(func() (err error) { remount, err = o.env.mountExt4(dir); return err })
	o.unpackWorkspace(dir)
	o.do(remount)
	box := o.work(table, ext4Agent, func() agentSandbox {
		box := o.create(nil)
		o.do(func() error { return box.attach(dir) })
		return box
	})
	o.cli("sandbox", "delete", box.name)
}

// workInOverlays takes new drives, because the disk cache cannot be emptied while the cluster runs.
func (o *overlays) workInOverlays(table *Table) {
	drive := fmt.Sprint("cold-", o.round)
	o.createBase(drive)
	first := o.work(table, firstAgent, func() agentSandbox { return o.createOverlay(drive, false) })
	further := o.work(table, furtherAgent, func() agentSandbox { return o.createOverlay(drive, false) })
	o.cli("sandbox", "delete", first.name, further.name)

	drive = fmt.Sprint("warmed-", o.round)
	o.createBase(drive)
	warmed := o.work(table, warmedAgent, func() agentSandbox { return o.createOverlay(drive, true) })
	o.cli("sandbox", "delete", warmed.name)
}

// work runs the workday in a new sandbox, and leaves that running.
func (o *overlays) work(table *Table, column string, create func() agentSandbox) (box agentSandbox) {
	o.settle()
	before := o.usage()
	creation := o.observe(func() error { box = create(); return o.err })
	t := *o.trial
	t.table, t.column, t.target = table, column, &target{flushInside: box.shell("sync -f .")}
	t.record(seconds("create the sandbox"), creation)
	day := &agentDay{trial: &t, output: box.output}
	day.work()
	t.record(seconds("processor time of daemons and servers"), Sample{Value: o.usage().seconds - before.seconds})
	t.record(seconds("an empty command"), t.repeatedly(day.command("true")))
	o.err = t.err
	return box
}

// commits measures commits of three edited files and a new node_modules, and a mount that writes the same.
func (o *overlays) commits() {
	box := o.createOverlay(bareDrive, false)
	o.do(func() error { _, err := box.output(o.sources.npm("ci")...); return err })
	o.do(box.shell(editThreeFiles + "; sync -f ."))
	edits, all, mounted := box.name+"-edits", box.name+"-all", box.name+"-mounted"
	commit := func(row string, flags ...string) {
		o.settle()
		o.elapsed(row, o.command(o.cluster.commandLine(append([]string{"sandbox", "commit", box.name}, flags...)...)...))
	}
	commit("commit three files", "--as", edits, "--gitignore")
	commit("commit everything", "--as", all)

	modules := o.sources.path(workspaceName + "/node_modules")
	o.do(o.command("sh", "-ec", `find "$0" -type f -exec cat {} + >/dev/null`, modules)) // a commit reads cached files too
	o.cli("drive", "fork", bareDrive+"@v1", mounted)
	o.inMount(mounted, func(dir string) {
		o.settle()
		o.elapsed("write everything through a mount", func() error {
			if _, err := output(o.ctx, dir, nil, "sh", "-ec", `cp -r "$0" .; `+editThreeFiles, modules); err != nil {
				return err
			}
			return o.cluster.run("sync", dir)
		})
	})
	o.cli("sandbox", "delete", box.name) // the forks stay, because freeing their files would disturb the next run
}
