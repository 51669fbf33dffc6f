package server

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/store"
)

// format is the format of a new directory, and the oldest that is read. It rises
// with the cluster version: see formatOf. Format 1 had no FORMAT file and was
// never released.
const format = 2

// formatOf returns the format of a directory that may hold log entries and
// records of a cluster version.
func formatOf(version meta.ClusterVersion) uint64 { return format + uint64(version-meta.ClusterV1) }

// raiseFormat raises the format of a directory that checkFormat has accepted.
func raiseFormat(dir string, to uint64) error {
	name := filepath.Join(dir, formatFile)
	b, err := os.ReadFile(name)
	if err != nil {
		return errs.E("metaserver.format", errs.IO, name, err)
	}
	if n, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 32); err == nil && n >= to {
		return nil
	}
	return store.WriteFileAtomic(name, fmt.Appendf(nil, "%d\n", to))
}

// formatFile names the file with the number of the format.
const formatFile = "FORMAT"

// checkFormat refuses a directory that another version of this program wrote,
// before anything in it is read, and marks an empty one. errs.Version,
// errs.Corrupt, errs.IO.
func checkFormat(dir string) error {
	name := filepath.Join(dir, formatFile)
	b, err := os.ReadFile(name)
	switch {
	case os.IsNotExist(err):
		return markFormat(dir, name)
	case err != nil:
		return errs.E("metaserver.open", errs.IO, name, err)
	}
	n, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 32)
	if err != nil {
		return errs.E("metaserver.open", errs.Corrupt, fmt.Sprintf("%s does not hold a number", name), nil)
	}
	if n < format || n > formatOf(meta.MaxClusterVersion) {
		return wrongFormat(dir, n)
	}
	return nil
}

func wrongFormat(dir string, n uint64) error {
	hint := "use the version of this program that wrote it, or an empty --data directory"
	if n > format {
		hint = "upgrade this program to the version that wrote it"
	}
	return errs.E("metaserver.open", errs.Version, fmt.Sprintf("%s is of format %d, this program reads formats %d to %d",
		dir, n, format, formatOf(meta.MaxClusterVersion)), nil).WithHint(hint)
}

// markFormat writes the file into a directory without groups.
func markFormat(dir, name string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return errs.E("metaserver.open", errs.IO, dir, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errs.E("metaserver.open", errs.IO, dir, err)
	}
	for _, e := range entries {
		if e.IsDir() && strings.HasPrefix(e.Name(), groupPrefix) {
			return wrongFormat(dir, 1)
		}
	}
	return store.WriteFileAtomic(name, []byte(strconv.Itoa(format)+"\n"))
}
