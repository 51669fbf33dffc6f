package planner_test

import (
	"slices"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

// Each case starts with a directory d and a file x with the text 0, which the parent P either
// had before the fork F, or got by a merge.
func TestMergeKeepsHardLinks(t *testing.T) {
	for _, c := range []struct {
		steps  string
		prefer meta.MergeSide // if there is a conflict
		want   string         // all names of each file, and its text
	}{
		{"F ln x d/y; merge; F mv d e", "", "/e/y,/x=0"},
		{"F ln x d/y; merge; F mv d e; P rm d/y", "", "/e/y,/x=0"},
		{"P ln x y; F line x 1", "", "/x,/y=1"},
		{"F ln x y; P line x 1", "", "/x,/y=1"},
		{"F ln x y; P ln x z", "", "/x,/y,/z=0"},
		{"F mv x y; P ln x z", "", "/y,/z=0"},
		{"P ln x y; F create n; F line n 1; F mv n x", "", "/x=1 /y=0"},
		{"P mv x p; F mv x f; merge; F ln f g", "", "/f,/g=0 /p=0"},
		{"P mv x p; F mv x f; merge; F line f 1", "", "/f=1 /p=0"},
		{"P create n; F create n; F ln n m", "", "/m,/n="},
		{"P ln x y; P line x 1; F ln x z; F line x 2", meta.MergeOurs, "/x,/y,/z=1"},
		{"P ln x y; P line x 1; F ln x z; F line x 2", meta.MergeTheirs, "/x,/y,/z=2"},
	} {
		for _, start := range []string{"P mkdir d; P create x; P line x 0; fork; ", "fork; F mkdir d; F create x; F line x 0; merge; "} {
			t.Run(start+c.steps, func(t *testing.T) {
				w := newMergeWorld(t)
				steps := strings.ReplaceAll(start+c.steps+"; merge", "merge", "merge whole "+string(c.prefer))
				if conflicts := w.play(steps); (conflicts != nil) != (c.prefer != "") {
					t.Errorf("conflicts: %q", conflicts)
				}
				files := w.read(w.drives["P"])
				for want := range strings.FieldsSeq(c.want) {
					f := files[want[:strings.IndexAny(want, ",=")]]
					names := slices.DeleteFunc(pathsOf(files), func(p string) bool { return files[p].Ino != f.Ino })
					if got := strings.Join(names, ",") + "=" + f.data; got != want {
						t.Errorf("got %s, want %s", got, want)
					}
				}
			})
		}
	}
}
