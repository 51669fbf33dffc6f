package filecmd

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/fuseclient/transfer"
	"agentdrive/metaserver/meta"
)

type lsOptions struct{ long bool }

func lsCommand(in *cli.Input) *cli.Command {
	o := new(lsOptions)
	return &cli.Command{
		Name: "ls", Run: o.run, Summary: "list a directory of a drive, without a mount",
		Help: `Prints all names in order, with a slash after directories. Names with control characters are quoted.
The size of a directory is its number of entries. Symbolic links are not followed.
In JSON, a name that is not UTF-8 also has the percent-encoded escaped_name.`,
		Args: []cli.Arg{{Name: "DRIVE:/PATH", Help: "directory or file; DRIVE may be DRIVE@SNAPSHOT"}},
		Flags: append(drivepath.Flags(in),
			cli.Flag{Name: "long", Short: "l", To: cli.BoolVar(&o.long), NoEnv: true, Help: "also print mode, owner, size, time and link target"}),
		Examples: []cli.Example{{Line: "agentdrive ls -l demo:/dataset"}, {Line: "agentdrive ls demo:/ --json | jq -r '.[].name'"}},
	}
}

// listedFile is an element of the answer of `ls`.
type listedFile struct {
	Name     string    `json:"name"`
	Type     string    `json:"type"`
	Size     uint64    `json:"size"`
	Mode     string    `json:"mode"`
	UID      uint32    `json:"uid"`
	GID      uint32    `json:"gid"`
	Modified time.Time `json:"modified"`
	Target   string    `json:"target,omitempty"`

	EscapedName string `json:"escaped_name,omitempty"` // percent-encoded, if Name is not UTF-8
}

func (o *lsOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	if arg := in.Args[0]; !drivepath.Is(arg) && (arg == "" || strings.ContainsAny(arg, "/:")) {
		return cli.Usage("%q is not of the form DRIVE:/PATH", arg)
	}
	c, name, err := drivepath.Resolve(ctx, a, in, in.Args[0], meta.ReadOnly)
	if err != nil {
		return err
	}
	c.Dir = "(ls)"
	files := []listedFile{}
	add := func(f listedFile) (err error) {
		if files = append(files, f); len(files) == meta.MaxSortedPage && !a.JSON {
			err = o.print(a, files)
			files = files[:0]
		}
		return err
	}
	err = a.WithSession(ctx, c, func(client *fuseclient.Client) error {
		return listPath(ctx, transfer.Drive{Client: client, Subtree: c.Path}, name, add)
	})
	if err != nil {
		return a.Explain(in, err)
	}
	if a.JSON {
		return a.Result(files, "")
	}
	return o.print(a, files)
}

func (o *lsOptions) print(a *cli.App, files []listedFile) error {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	for _, f := range files {
		name := display.QuotePath(f.Name)
		if f.Type == "directory" {
			name += "/"
		} else if o.long && f.Target != "" {
			name += " -> " + display.QuotePath(f.Target)
		}
		if o.long {
			fmt.Fprintf(w, "%s\t%d:%d\t%d\t%s\t", f.Mode, f.UID, f.GID, f.Size, f.Modified.Local().Format(time.DateTime))
		}
		fmt.Fprintln(w, name)
	}
	return errors.Join(w.Flush(), a.Print(text.String()))
}

// listPath calls add for a file, or for each entry of a directory in order.
func listPath(ctx context.Context, d transfer.Drive, name string, add func(listedFile) error) error {
	s := d.Tree()
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		return err
	}
	if !attr.IsDir() {
		f, err := describeFile(ctx, s, path.Base(name), attr)
		if err != nil {
			return err
		}
		return add(f)
	}
	for e, err := range s.Sorted(ctx, attr.Ino, meta.ByName, "", meta.MaxSortedPage) {
		if err != nil {
			return err
		}
		f, err := describeFile(ctx, s, e.Name, e.Attr)
		if err == nil {
			err = add(f)
		} else if pathfs.IsGone(err) { // a link that was removed since it was listed
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func describeFile(ctx context.Context, s *pathfs.Tree, name string, a meta.Attr) (f listedFile, err error) {
	f = listedFile{
		Name: name, Type: pathfs.TypeName(a.Mode), Size: a.Size,
		Mode: fmt.Sprintf("%04o", a.Mode&meta.ModePerm), UID: a.UID, GID: a.GID, Modified: time.Unix(0, a.Mtime).UTC(),
	}
	if !utf8.ValidString(name) {
		f.EscapedName = url.PathEscape(name)
	}
	f.Target, err = s.Target(ctx, a)
	return f, err
}
