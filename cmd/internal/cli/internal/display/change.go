package display

import (
	"fmt"

	"agentdrive/metaserver/meta"
)

// ChangeLine returns the line of a diff for one path.
func ChangeLine(c meta.PathChange) string {
	name := func(path []byte, f meta.FileInfo) string {
		if f.Mode&meta.ModeType == meta.ModeDir && len(path) > 1 {
			return QuotePath(string(path) + "/")
		}
		return QuotePath(string(path))
	}
	switch {
	case c.Folded > 0:
		mark := map[meta.DiffKind]string{meta.DiffAdded: "A", meta.DiffRemoved: "D", meta.DiffModified: "M"}[c.Kind]
		return fmt.Sprintf("%s %s (%s folded)\n", mark, QuotePath(string(c.Path)+"/"), Plural(c.Folded, "change"))
	case c.Kind == meta.DiffAdded:
		return "A " + name(c.Path, c.New) + "\n"
	case c.Kind == meta.DiffRemoved:
		return "D " + name(c.Path, c.Old) + "\n"
	case c.Kind == meta.DiffModified:
		return "M " + name(c.Path, c.New) + "\n"
	case c.Written || c.Old != c.New:
		return "R " + name(c.OldPath, c.Old) + " -> " + name(c.Path, c.New) + " (modified)\n"
	}
	return "R " + name(c.OldPath, c.Old) + " -> " + name(c.Path, c.New) + "\n"
}
