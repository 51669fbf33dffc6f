package transfer

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"agentdrive/internal/errs"
)

// similarNames groups the names that some filesystems, such as those of macOS, do not tell apart:
// they differ only in letter case, or in how accents are encoded.
type similarNames map[string][]string

func foldName(name string) string { return strings.ToLower(strings.ToUpper(norm.NFD.String(name))) }

func (s similarNames) add(name string) {
	if key := foldName(name); !slices.Contains(s[key], name) {
		s[key] = append(s[key], name)
	}
}

func (s similarNames) hasTwin(name string) bool { return len(s[foldName(name)]) > 1 }

// checkDistinct fails if name leads to the file of a similar name in dir, which a copy would replace.
// The copies of all similar names must be complete.
func checkDistinct(ctx context.Context, dir directory, name string) error {
	if found, err := statIfExists(ctx, dir, name); found == nil {
		return err
	}
	present, err := dir.list(ctx)
	if err != nil || slices.ContainsFunc(present, func(e entry) bool { return e.name == name }) {
		return err
	}
	i := slices.IndexFunc(present, func(e entry) bool { return foldName(e.name) == foldName(name) })
	if i < 0 {
		return nil
	}
	return errs.E("", errs.Exist, fmt.Sprintf("the destination's filesystem does not tell this name from %q, which is kept", present[i].name), nil).
		WithHint("rename or exclude one of the two, or copy to a case-sensitive filesystem")
}
