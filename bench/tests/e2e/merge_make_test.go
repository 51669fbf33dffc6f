package e2e

import (
	"fmt"
	"testing"

	"agentdrive/bench/cluster"
)

// One side builds, the other changes a source, and make then has to rebuild from the merged files.
func TestMakeAfterMerge(t *testing.T) {
	cluster.Need(t, "make", "gcc")
	c := start(t, 1)
	const project = `echo 'int a = 1;' >a.c; echo 'int b = 1;' >b.c; echo 1 | tee a.txt >b.txt; echo /dist >.gitignore
		echo 'extern int a, b; int main() { __builtin_printf("%d %d ", a, b); }' >main.c
		printf '%b\n' 'ONE = direct' 'OUT = dist/all' 'all: linked book $(ONE) $(OUT)' 'linked: main.o a.o b.o\n\tgcc -o $@ $^' \
			'$(ONE): main.c a.c b.c\n\tgcc -o $@ $^' 'book: a.txt b.txt\n\tcat $^ >$@' '$(OUT): a.txt b.txt\n\tmkdir -p dist; cat $^ >$@' >Makefile; `
	const editA, editB = "sed -i s/1/2/ a.c a.txt; ", "sed -i s/1/3/ b.c b.txt; "
	const results = "make -s; (./linked; ./direct; cat book dist/all) | xargs"
	for i, x := range []struct{ name, base, source, want string }{
		{"a first build", "", "make", "1 3"},
		{"a build after an edit", "make", editA + "make", "2 3"},
		{"an edit after a build", "", "make; " + editA, "2 3"},
		{"a full rebuild", "make", "make -B", "1 3"},
	} {
		for _, verb := range []string{"merge", "update"} {
			target := newForkedDrive(t, c, fmt.Sprint(verb, i), project+x.base)
			fork := target.fork(target.name + "-fork")
			source := fork
			if verb == "update" {
				source, target = target, source
			}
			target.sh(editB)
			source.sh(x.source)
			c.Do("drive", verb, fork.name)
			wantText(t, verb+" of "+x.name, target.sh(results), fmt.Sprintf("%s %[1]s %[1]s %[1]s\n", x.want))
		}
	}

	parent := newForkedDrive(t, c, "unchanged", project)
	parent.fork("built").sh(editA + "make")
	c.Do("drive", "merge", "built")
	parent.sh("make --question") // the fork had all sources, so its outputs are current
}
