package transfer

import (
	"context"
	"path"
	"slices"

	"agentdrive/internal/datadir"
)

const dataDirHint = "to copy it all the same, add --include-data-dirs"

// skipsDataDir reports whether the job leaves the directory with these entries alone, on either side.
func (j *Job) skipsDataDir(entries []entry) bool {
	return !j.DataDirs && datadir.Matches(func(name string) bool {
		return slices.ContainsFunc(entries, func(e entry) bool { return e.name == name })
	})
}

// skipsSource is skipsDataDir for a source that the user named. A local source may also lie inside a data directory.
func (j *Job) skipsSource(ctx context.Context, o origin) bool {
	return !j.DataDirs && (inLocalDataDir(j.From, o.path) || o.isDir() && datadir.Matches(func(name string) bool {
		_, _, err := j.source().locate(ctx, path.Join(o.path, name))
		return err == nil
	}))
}

func inLocalDataDir(fs Filesystem, name string) bool {
	_, isLocal := fs.(Local)
	return isLocal && datadir.Contains(name)
}

// keepsDataDir is skipsDataDir for the directory name in the destination.
func (j *Job) keepsDataDir(name string, entries []entry) bool {
	keeps := j.skipsDataDir(entries)
	if keeps {
		j.surprises.keptDataDirs.add(name)
	}
	return keeps
}
