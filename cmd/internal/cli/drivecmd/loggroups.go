package drivecmd

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
)

// logGroup sums up the changes at and below a path.
type logGroup struct {
	Path    string    `json:"path"`
	Dir     bool      `json:"directory"`
	Changes int       `json:"changes"`
	Authors []string  `json:"authors"`
	Time    time.Time `json:"time"` // of the latest change
}

// groupByPath returns a group for each name in the deepest directory that has all entries, in the order of
// the entries. For example, /app/src/a, /app/src/b and /app/README give /app/src and /app/README.
func groupByPath(entries []logEntry) []*logGroup {
	paths := make([][]string, len(entries))
	for i, e := range entries {
		paths[i] = strings.FieldsFunc(e.Path, func(r rune) bool { return r == '/' })
	}
	depth := commonDepth(paths)
	groups, byPath := []*logGroup{}, map[string]*logGroup{}
	for i, e := range entries {
		path := "/" + strings.Join(paths[i][:min(len(paths[i]), depth+1)], "/")
		g := byPath[path]
		if g == nil {
			g = &logGroup{Path: path, Time: e.Time}
			groups, byPath[path] = append(groups, g), g
		}
		g.Changes++
		g.Dir = g.Dir || e.Dir || path != e.Path
		if !slices.Contains(g.Authors, e.Author) {
			g.Authors = append(g.Authors, e.Author)
		}
	}
	return groups
}

// commonDepth counts the directories that all paths start with. A path that ends on the way, as
// that of a directory's own creation does, does not limit the count.
func commonDepth(paths [][]string) (depth int) {
	for ; ; depth++ {
		name, goesDeeper := "", false
		for _, names := range paths {
			if len(names) <= depth {
				continue
			} else if name != "" && names[depth] != name {
				return depth
			}
			name, goesDeeper = names[depth], goesDeeper || len(names) > depth+1
		}
		if !goesDeeper {
			return depth
		}
	}
}

func printLogGroups(a *cli.App, groups []*logGroup) error {
	if a.JSON {
		return a.Result(map[string][]*logGroup{"groups": groups}, "")
	}
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "LATEST\tCHANGES\tPATH\tAUTHORS")
	for _, g := range groups {
		path := g.Path
		if g.Dir && path != "/" {
			path += "/"
		}
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", g.Time.Local().Format(time.DateTime), g.Changes, display.QuotePath(path), display.QuotePath(strings.Join(g.Authors, ", ")))
	}
	return w.Flush()
}
