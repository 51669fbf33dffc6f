//go:build linux

package filecmd

import (
	"context"
	"fmt"
	"iter"
	"path"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/cmd/internal/cli/internal/mountflags"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type warmOptions struct {
	cacheSize *uint64
	path      string
}

func warmCommand(in *cli.Input) *cli.Command {
	o := new(warmOptions)
	return &cli.Command{
		Name: "warm", Run: o.run, Summary: "load files into this host's disk cache",
		Help: `Mounts with the same data directory, running or not, then read the files without the chunk servers. They
still see every later change. Newer reads replace the oldest data in the cache.

Fails if the files do not fit. Repeating the command fetches only what is missing.`,
		Args: []cli.Arg{{Name: "DRIVE[:PATH]", Help: "directory or file; DRIVE may be DRIVE@SNAPSHOT"}},
		Flags: append(drivepath.Flags(in), mountflags.CacheSizeFlag(&o.cacheSize),
			cli.Flag{Name: "path", To: cli.StringVar(&o.path), Value: "/SUB", NoEnv: true, Help: "the subtree that the mounts show, if no token names it"}),
		Examples: []cli.Example{
			{Line: "agentdrive warm demo:/dataset"},
			{Line: "agentdrive warm models --cache-size 200G", Does: "in a larger cache, which mounts without --cache-size then use"},
		},
	}
}

func (o *warmOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	if arg := in.Args[0]; !drivepath.Is(arg) && (arg == "" || strings.ContainsAny(arg, "/:")) {
		return cli.Usage("%q is not of the form DRIVE[:PATH]", arg)
	}
	if mountflags.CacheBytes(o.cacheSize) == 0 {
		return cli.Usage("--cache-size 0 disables the disk cache").WithHint("give a size, or leave the flag and AGENTDRIVE_CACHE_SIZE unset")
	}
	c, name, err := drivepath.Resolve(ctx, a, in, in.Args[0], meta.ReadOnly)
	if err != nil {
		return err
	}
	if o.path != "" {
		if c.Path, err = cli.CleanSubtree(o.path); err != nil {
			return err
		}
		_, given, _ := strings.Cut(in.Args[0], ":")
		if name, err = drivepath.WithinSubtree(c.Path, given); err != nil {
			return cli.Usage("%q is outside --path %s", given, c.Path).WithHint("paths start at the drive's root, as in " + display.QuotePath(path.Join(c.Path, given)))
		}
	}
	dir, err := cli.MountsDir(in)
	if err == nil {
		err = dir.Make()
	}
	if err != nil {
		return err
	}
	c.Dir, c.NeedsData, c.Brief = "(warm)", true, true
	disk := fuseclient.DiskCache{Path: dir.BlockCache(), Size: mountflags.CacheBytes(o.cacheSize)}
	var r fuseclient.WarmResult
	err = drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) (err error) {
		progress, erase := progressBar(a)
		defer erase()
		r, err = d.Client.Warm(ctx, disk, filesBelow(ctx, d, name), progress)
		return err
	})
	if err != nil && ctx.Err() != nil {
		return errs.E("", errs.Canceled, "interrupted", nil).WithHint("repeat the command to continue")
	} else if err != nil {
		return err
	}
	if r.PartialBlockBytes > 0 {
		a.Note("%s lie in blocks that hold other data too; a mount of a subtree or a fork may fetch them again", display.Size(uint64(r.PartialBlockBytes)))
	}
	if r.ServersOnHost {
		a.Note("all servers are on this host, so only mounts with the same --cache-size use the cache")
	}
	return a.Result(r, "%s holds %s of %d files; %s were fetched", disk.Path, display.Size(uint64(r.Bytes)), r.Files, display.Size(uint64(r.Fetched)))
}

// filesBelow iterates over the regular files at or below a path. An error ends the iteration.
func filesBelow(ctx context.Context, d transfer.Drive, name string) iter.Seq2[meta.Ino, error] {
	return func(yield func(meta.Ino, error) bool) {
		s := d.Tree()
		defer s.Release()
		var visit func(meta.Attr) bool
		visit = func(attr meta.Attr) bool {
			if !attr.IsDir() {
				return attr.Mode&meta.ModeType != meta.ModeRegular || yield(attr.Ino, nil)
			}
			for e, err := range s.Entries(ctx, attr.Ino) {
				if pathfs.IsGone(err) { // deleted since it was listed
					break
				} else if err != nil {
					yield(0, err)
					return false
				}
				if !visit(e.Attr) {
					return false
				}
			}
			return true
		}
		root, err := d.Resolve(ctx, s, name)
		if err == nil && !root.IsDir() && root.Mode&meta.ModeType != meta.ModeRegular {
			err = errs.E("", errs.Invalid, fmt.Sprintf("%q is not a file or directory", name), nil).WithHint("symbolic links are not followed; name the target")
		}
		if err != nil {
			yield(0, err)
			return
		}
		visit(root)
	}
}

// progressBar returns a function that draws a bar on a terminal, and elsewhere prints a line now and then.
func progressBar(a *cli.App) (show func(done, total int64), erase func()) {
	if !a.Terminal || a.JSON {
		line := meter.Bytes(a, "warmed")
		return func(done, _ int64) { line(uint64(done)) }, func() {}
	}
	const width = 30
	began, shown := time.Now(), time.Time{}
	return func(done, total int64) {
		if time.Since(shown) > 100*time.Millisecond || done == total {
			shown = time.Now()
			bar := strings.Repeat("=", int(width*done/total))
			fmt.Fprintf(a.Stderr, "%s[%-*s] %s", meter.EraseLine, width, bar, meter.Text(done, total, time.Since(began)))
		}
	}, func() { fmt.Fprint(a.Stderr, meter.EraseLine) }
}
