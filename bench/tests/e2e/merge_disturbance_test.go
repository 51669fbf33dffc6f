package e2e

import (
	"bufio"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"testing"

	"agentdrive/bench/cluster"
)

func TestMergeDisturbsOnlyWhatItChanges(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	writer, reader := c.Mount("demo", "writer"), c.Mount("demo", "reader")
	must(t, writer, "sh", "-ec", `mkdir src; for i in $(seq 200); do echo $i >src/$i; done`)
	c.Do("drive", "fork", "demo", "try")
	c.Do("drive", "snapshot", "demo", "before")
	must(t, c.Mount("try", "try"), "sh", "-ec", `for i in 1 2 3 4 5 6 7; do echo new >src/$i; done; rm src/8; mkdir src/d; echo added >src/d/x`)

	watch := exec.CommandContext(t.Context(), binary, "watch", "demo", "--data", c.Data)
	out, err := watch.StdoutPipe()
	noError(t, err)
	noError(t, watch.Start())
	t.Cleanup(func() { watch.Wait() })
	lines := bufio.NewScanner(out)
	lines.Scan() // READY

	fileReads := func() string {
		return regexp.MustCompile(`fuse_requests_total op=read +\d+`).FindString(c.Do("stats", reader))
	}
	const readUnchanged = `cat $(seq -f src/%g 9 200)`
	for _, tt := range []struct {
		command []string
		content string
		events  []string
	}{
		{[]string{"merge", "try"}, "new\nadded\n", []string{"CREATE /src/d", "CREATE /src/d/x", "REMOVE /src/8"}},
		{[]string{"rollback", "demo", "--at", "before"}, "1\n8\n", []string{"CREATE /src/8", "REMOVE /src/d", "REMOVE /src/d/x"}},
	} {
		must(t, reader, "sh", "-c", `cat src/* src/8 src/d/x; true`)
		before := fileReads()
		c.Do(append([]string{"drive"}, tt.command...)...)
		must(t, reader, "sh", "-ec", readUnchanged)
		if after := fileReads(); after != before || before == "" {
			t.Errorf("%s: unchanged files are read again: %q, then %q", tt.command[0], before, after)
		}
		for _, mount := range []string{reader, writer} {
			wantText(t, tt.command[0], must(t, mount, "sh", "-c", `cat src/1 src/8 src/d/x 2>/dev/null; true`), tt.content)
		}
		for i := range 7 {
			tt.events = append(tt.events, fmt.Sprint("WRITE /src/", i+1))
		}
		must(t, writer, "mkdir", tt.command[0])
		var got []string
		for lines.Scan() && lines.Text() != "CREATE /"+tt.command[0] {
			if lines.Text() != "REMOVE /merge" { // the rollback removes the first marker
				got = append(got, lines.Text())
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, tt.events) {
			t.Errorf("%s: the events are %q, want %q", tt.command[0], got, tt.events)
		}
	}
}
