package e2e

import (
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// checkMergedContents merges two forks that worked on one project. It deletes its drives.
func checkMergedContents(t *testing.T, c *cluster.Cluster) {
	c.Do("drive", "create", "project")
	parent := c.Mount("project", "project")
	must(t, parent, "sh", "-ec", `seq 20000 >lines; echo old >source; echo base >note; mkdir src; echo 1 >src/a; echo '*.log' >.gitignore`)
	forks := map[string]string{}
	for _, name := range []string{"left", "right"} {
		c.Do("drive", "fork", "project", name)
		forks[name] = c.Mount(name, name)
		// Equal files, of which one is too large to be held in memory.
		must(t, forks[name], "sh", "-ec", `mkdir -p node_modules/dep; cd node_modules; seq 900000 >dep/big; seq 20 >dep/small; ln -s dep/small link`)
	}
	left, right := forks["left"], forks["right"]
	must(t, left, "sh", "-ec", `sed -i 's/^10$/ten/' lines; echo new >source; mv src lib; echo left >note`)
	must(t, right, "sh", "-ec", `sed -i 's/^90$/ninety/' lines; echo 2 >src/a; echo right >note; echo right >run.log`)
	must(t, parent, "cp", "source", "output")

	c.Do("drive", "merge", "left")
	must(t, parent, "test", "source", "-nt", "output") // so make rebuilds it
	if r := c.Run("drive", "merge", "right", "--whole-files"); r.Code != 1 || !strings.Contains(r.Stdout, "conflict: /lines") {
		t.Errorf("whole files: %v", r)
	}
	wantText(t, "a side for one path", c.Do("drive", "merge", "right", "--ours", "/note", "--path=note", "--dry-run"),
		"conflict, the parent wins: /note (modified in project, modified in right)\nwould merge right into project: 0 added, 0 modified, 0 removed, 4 left out\n")
	wantFailure(t, c.Run("drive", "merge", "right", "--markers"), "resolve the markers in right")
	wantText(t, "markers", must(t, right, "cat", "note", "output"), "<<<<<<< right\nright\n=======\nleft\n>>>>>>> project\nold\n")
	wantFailure(t, c.Run("drive", "merge", "right", "--markers"), "resolve the markers in right") // an agent tries again
	write(t, right+"/note", "both\n")
	c.Do("drive", "merge", "right", "--gitignore")
	wantText(t, "merged", must(t, parent, "sh", "-ec", `grep '[a-z]' lines; wc -l <lines; cat lib/a note; test ! -e run.log -a ! -e src`), "ten\nninety\n20000\n2\nboth\n")
	c.Do("drive", "update", "left")
	must(t, c.Root, "diff", "-r", "--no-dereference", parent, left)
	c.Do("fsck")

	forks["project"] = parent
	for drive, dir := range forks {
		c.Do("umount", dir)
		c.Do("drive", "delete", drive)
	}
}
