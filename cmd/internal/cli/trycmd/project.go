//go:build linux

package trycmd

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// maxProjectName leaves room in a drive's name for a workspace and the name of a fork.
const maxProjectName = 20

// installation is the cluster that a command uses, with this user's records of the projects in that cluster.
type installation struct {
	a        *cli.App
	in       *cli.Input
	cluster  cli.Cluster
	mc       *metaclient.Client
	dir      string // has a directory for each project
	isRemote bool
}

func shortHash(text string) string { return fmt.Sprintf("%.6x", sha256.Sum256([]byte(text))) }

func withInstallation(a *cli.App, in *cli.Input, use func(*installation) error) error {
	state, err := in.StateDir()
	if err != nil {
		return err
	}
	account, err := in.Account()
	if err != nil {
		return err
	}
	data, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	key := cmp.Or(strings.Join(in.Servers, ","), string(data))
	if account != nil {
		key = account.API + " " + account.Workspace
	}
	return a.WithDrives(in, func(c cli.Cluster) error {
		return use(&installation{a, in, c, c.Metadata(), filepath.Join(state, "try", shortHash(key)), account != nil || in.Servers != nil})
	})
}

// step limits one request, or a few, to --timeout.
func (i *installation) step(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, i.in.Timeout)
}

// findDrive returns the zero value for a name that is free.
func (i *installation) findDrive(ctx context.Context, name string) (d meta.DriveInfo, err error) {
	if err = i.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); errs.Is(err, errs.NotExist) {
		return meta.DriveInfo{}, nil
	}
	return d, err
}

// project is the record of a directory's drive. The ID and the time tell that drive from a later one of its name.
type project struct {
	*installation `json:"-"`
	dir           string // has the record, its lock, and a lock and mount point for each fork

	Path    string       `json:"path"`
	Drive   string       `json:"drive"`
	ID      meta.DriveID `json:"id"`
	Created int64        `json:"created"`
	// Outline describes the files that the drive's snapshot "copied" has. It is empty during a copy.
	Outline transfer.Outline `json:"outline,omitempty"`
}

func (i *installation) projectDir(path string) string { return filepath.Join(i.dir, shortHash(path)) }

func (p *project) file() string { return filepath.Join(p.dir, "project.json") }

// checkout returns the project's directory as it is now, which may be gone.
func (p *project) checkout() checkout {
	_, noGit := os.Stat(filepath.Join(p.Path, ".git"))
	return checkout{top: p.Path, isGit: noGit == nil, env: p.a.Env}
}

func (p *project) save() error { return atomicfile.WriteJSON(p.file(), p) }

// load reads the record in dir. Its Drive is empty if there is no record, or if the drive has been deleted.
func (i *installation) load(ctx context.Context, dir string) (*project, error) {
	p := &project{installation: i, dir: dir}
	err := atomicfile.ReadJSON("try", p.file(), p, "delete the file; the project then gets a new drive, and `agentdrive drive list` shows its old forks")
	if errs.Is(err, errs.NotExist) {
		return p, nil
	} else if err != nil {
		return nil, err
	}
	d, err := i.findDrive(ctx, p.Drive)
	if d.ID != p.ID || d.Created != p.Created {
		p = &project{installation: i, dir: dir, Path: p.Path}
	}
	return p, err
}

var notInDriveName = regexp.MustCompile(`[^a-z0-9]+`)

// asDriveName turns "Fix_Login" into "fix-login".
func asDriveName(text string) string {
	return strings.Trim(notInDriveName.ReplaceAllString(strings.ToLower(text), "-"), "-")
}

// createDrive never takes an existing drive, since a copy deletes what the project lacks. Only the
// user's own node gets the plain name of the directory; elsewhere, others may want that name.
func (p *project) createDrive(ctx context.Context) error {
	base := asDriveName(filepath.Base(p.Path))
	base = cmp.Or(strings.TrimRight(base[:min(len(base), maxProjectName)], "-"), "project")
	for plain := p.in.OwnNode; ; plain = false {
		name := base
		if !plain {
			name += "-" + randomWord()
		}
		d, err := p.mc.CreateDrive(ctx, name)
		if errs.Is(err, errs.Exist) {
			continue
		} else if err != nil {
			return err
		}
		p.Drive, p.ID, p.Created = name, d.ID, d.Created
		return p.save()
	}
}

// projects returns all projects that have a drive in the installation.
func (i *installation) projects(ctx context.Context) (all []*project, _ error) {
	dirs, err := os.ReadDir(i.dir)
	if err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	for _, dir := range dirs {
		p, err := i.load(ctx, filepath.Join(i.dir, dir.Name()))
		if err != nil {
			return nil, err
		} else if p.Drive != "" {
			all = append(all, p)
		}
	}
	return all, nil
}
