package transfer

import (
	"context"
	"path"
	"slices"

	"agentdrive/internal/datadir"
)

const dataDirHint = "to copy it with its keys, add --include-data-dirs"

// skipsDataDir reports whether the job leaves the directory with these entries alone, on either side.
func (j *Job) skipsDataDir(entries []entry) bool {
	return !j.DataDirs && datadir.Matches(func(name string) bool {
		return slices.ContainsFunc(entries, func(e entry) bool { return e.name == name })
	})
}

func isDataDirAt(ctx context.Context, fs Filesystem, dir string) bool {
	return datadir.Matches(func(name string) bool {
		_, _, err := fs.locate(ctx, path.Join(dir, name))
		return err == nil
	})
}

// keepsDataDir is skipsDataDir for the directory name in the destination of a copy that deletes.
func (j *Job) keepsDataDir(name string, entries []entry) bool {
	keeps := j.skipsDataDir(entries)
	if keeps {
		j.surprises.keptDataDirs.add(name)
	}
	return keeps
}
