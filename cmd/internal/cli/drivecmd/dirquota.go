package drivecmd

import (
	"context"
	"fmt"
	"io"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/metaserver/meta"
)

func (o *driveOptions) quotaPathFlag() cli.Flag {
	return cli.Flag{
		Name: "path", To: cli.StringVar(&o.quotaPath), Given: &o.quotaPathGiven, Value: "/SUB", NoEnv: true,
		Help: "apply --max-bytes and --max-files to the tree below this directory; `drive get` lists such quotas",
	}
}

// setsDirQuota is false for the root, whose quota is that of the drive.
func (o *driveOptions) setsDirQuota() bool {
	return o.quotaPathGiven && (o.quotaPath == "" || strings.Trim(o.quotaPath, "/") != "")
}

func (o *driveOptions) runSetDirQuota(ctx context.Context, a *cli.App, in *cli.Input) error {
	switch {
	case o.quotaPath == "":
		return cli.Usage("--path is empty").WithHint("name a directory, such as /team/a")
	case len(o.settings.Names) > 0, *o != driveOptions{settings: o.settings, quotaPath: o.quotaPath, quotaPathGiven: true, maxBytes: o.maxBytes, maxFiles: o.maxFiles}:
		return cli.Usage("--path applies only to --max-bytes and --max-files").WithHint("change the drive's other settings in a separate command")
	case o.maxBytes == nil && o.maxFiles == nil:
		return cli.Usage("--path needs --max-bytes or --max-files").WithHint(cli.SeeHelp("drive set"))
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		q, err := c.Metadata().SetDirQuota(ctx, in.Args[0], o.quotaPath, o.maxBytes, o.maxFiles)
		if err != nil {
			return err
		}
		text := "no quota"
		if q.MaxBytes != 0 || q.MaxFiles != 0 {
			text = fmt.Sprintf("%s in %s files%s", outOf(q.Bytes, q.MaxBytes, display.Size), outOf(q.Files, q.MaxFiles, display.Count), countingNote(q))
		}
		return a.Result(q, "drive %s, directory %s: %s", in.Args[0], display.QuotePath(q.Path), text)
	})
}

func countingNote(q meta.DirQuota) string {
	if q.Counting {
		return " (existing files are still being counted)"
	}
	return ""
}

func printDirQuotas(w io.Writer, quotas []meta.DirQuota) {
	if len(quotas) > 0 {
		fmt.Fprintln(w, "\nDIRECTORY\tFILES\tSIZE")
	}
	for _, q := range quotas {
		fmt.Fprintf(w, "%s\t%s\t%s%s\n", display.QuotePath(q.Path), outOf(q.Files, q.MaxFiles, display.Count), outOf(q.Bytes, q.MaxBytes, display.Size), countingNote(q))
	}
}
