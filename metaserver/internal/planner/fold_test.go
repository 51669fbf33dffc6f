package planner_test

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func TestFoldedDiff(t *testing.T) {
	w := newMergeWorld(t)
	w.put(w.drives["P"], "/app/.gitignore", "deps/\n.env\nout\n!/keep/out\n")
	w.play("P put app/.git/HEAD 1; P put app/src/a 1; P put app/src/gone 2; P put app/out/old 3; P put app/keep/out/k 1; fork; " +
		"F put app/.git/HEAD 2; F put app/.git/hooks/pre-commit 1; F put app/.git/hooks/update.sample 1; F put app/.env 1; F put app/deps/x/.git/HEAD 1; F put app/src/a 2; F put app/src/deps/z 1; F put app/keep/out/k 2; " +
		"F mv app/src/gone app/deps/gone; F rm app/out/old; F rm app/out; F put deps/outside 1")
	for _, c := range []struct {
		call meta.DiffCall
		want string
	}{
		{
			meta.DiffCall{FoldRoot: "/"},
			"/app/.env /app/.git/hooks/pre-commit /app/deps/gone /app/keep/out/k /app/src/a /deps /deps/outside " +
				"/app/.git:modified:3 /app/deps:added:4 /app/out:removed:2 /app/src/deps:added:2",
		},
		{meta.DiffCall{FoldRoot: "/", Path: "/app/src"}, "/app/src/a /app/src/gone /app/src/deps:added:2"},
		{meta.DiffCall{FoldRoot: "/", Path: "/app/.git"}, "/app/.git/HEAD /app/.git/hooks /app/.git/hooks/pre-commit /app/.git/hooks/update.sample"},
		// A caller who is confined to /app/src must learn nothing from /app/.gitignore.
		{meta.DiffCall{FoldRoot: "/app/src", Path: "/app/src"}, "/app/src/a /app/src/deps /app/src/deps/z /app/src/gone"},
	} {
		c.call.To.Drive = w.drives["F"].id
		changes, err := state.DiffWith(w.view(), &c.call, tree.NewMergeContents(w))
		w.must(err)
		var got []string
		for _, change := range changes {
			if change.Folded > 0 {
				got = append(got, fmt.Sprintf("%s:%s:%d", change.Path, change.Kind, change.Folded))
			} else {
				got = append(got, string(change.Path))
			}
		}
		if text := strings.Join(got, " "); text != c.want {
			t.Errorf("%s from %s:\n got %s\nwant %s", c.call.Path, c.call.FoldRoot, text, c.want)
		}
	}
}
