package planner_test

import (
	"strings"
	"testing"
)

func TestUpdateAfterPush(t *testing.T) {
	const (
		edited  = "F put a x2345; F push; P save a x2345; "
		added   = "F put n/m 1; F push; P put n/m 1; "
		removed = "F rm d/b; F rm d; F push; P rm d/b; P rm d; "
		start   = "a=12345 d/b=678"
	)
	for _, c := range []struct{ steps, conflicts, want string }{
		// The fork takes a pushed change back.
		{edited + "F put a 12345; update; update", "", start},
		{edited + "F put a 12345; update whole", "", start},
		{edited + "F put a 12345; update exclude=a; update", "", start},
		{added + "F rm n/m; update", "", start},
		{added + "F rm n/m; F rm n; update", "", start},
		{removed + "F put d/b 678; update", "", start},
		{"F rm a; F push; P rm a; F put a 12345; update", "", start},
		{"F put a 1; F push; update; P put a 1; F put a 12345; update", "", start},
		{"F put a 1; F push; F put a 12345; F put n 2; F push; P put a 1; P put n 2; F rm n; update", "", start},
		// The fork goes on working.
		{edited + "F put a y2345; P put o 1; update", "", "a=y2345 d/b=678 o=1"},
		{added + "F put n/m 2; P put n/o 3; update", "", start + " n/m=2 n/o=3"},
		{"F put n 1; F chmod n; F push; P put n 1; update", "", start + " n*=1"},
		// Others change the mirror.
		{edited + "P put a x234z; F put a 12345; update", "", "a=1234z d/b=678"},
		{edited + "P put a x234z; F put a 12345; update exclude=a; update", "", "a=1234z d/b=678"},
		{edited + "P put a z2345; F put a 12345; update", "/a", start},
		{added + "P put n/m 2; F rm n/m; update", "/n/m", start},
		{"F put a x2345; F push; P put a 1234z; update", "", "a=x234z d/b=678"},
		{edited + "update; P put a 2; update; P put a x2345; update", "", "a=x2345 d/b=678"},
		// A colleague takes a pushed change back, and later makes it again.
		{added + "update; P rm n/m; update; P put n/m 1; update", "", start + " n/m=1"},
		{added + "update; P rm n/m; P rm n; update; P put o 1; update; update; P put n/m 1; update", "", start + " n/m=1 o=1"},
		{"F put n 1; F push; P put n 1; update; P rm n; update; P put n 2; update", "", start + " n=2"},
		{"F mkdir e; F put e/n 1; F push; P put e/n 1; update; P rm e/n; P rm e; update; P put e/n 1; update exclude=a", "", start + " e/n=1"},
		// That does not end a later push.
		{"F put n 1; F push; P put n 1; update; P rm n; update; F put n 1; F push; P put n 1; F rm n; update", "", start},
		{"F put n 1; F push; P put n 1; update; P rm n; F put o 1; F push; update; P put o 1; F rm o; update", "", start},
	} {
		t.Run(c.steps, func(t *testing.T) {
			w := newMergeWorld(t)
			got := w.play("P put a 12345; P put d/b 678; fork; " + c.steps + "; has F " + c.want)
			if strings.Join(got, " ") != c.conflicts {
				t.Errorf("got the conflicts %q, want %q", got, c.conflicts)
			}
			w.deleteDrives()
		})
	}
}
