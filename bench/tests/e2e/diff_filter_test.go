package e2e

import (
	"testing"

	"agentdrive/bench/cluster"
)

// checkFilteredDiff has a fork edit and import a Python module. It deletes its drives.
func checkFilteredDiff(t *testing.T, c *cluster.Cluster) {
	c.Do("drive", "create", "python")
	parent := c.Mount("python", "python")
	must(t, parent, "sh", "-ec", `mkdir app; echo 'x = 1' >app/m.py; echo __pycache__/ >.gitignore`)
	c.Do("drive", "fork", "python", "edited")
	fork := c.Mount("edited", "edited")
	must(t, fork, "sh", "-ec", `cd app; echo 'x = 2' >m.py; python3 -E -c 'import m'; test -s __pycache__/m.*.pyc`)
	diff := func(flags ...string) string { return c.Do(append([]string{"drive", "diff", "edited"}, flags...)...) }
	const noCache = "Only in ../m/edited/app: __pycache__\n"
	for flag, missing := range map[string]string{"--path=/": "", "--gitignore": noCache, "--exclude=*.pyc": noCache} {
		write(t, c.Root+"/patch", diff("--patch", flag))
		wantText(t, "what the patch lacks with "+flag, must(t, c.Root, "sh", "-ec", `rm -rf applied; cp -r m/python applied; cd applied
			git apply ../patch; diff -r . ../m/edited || test $? = 1`), missing)
	}
	wantText(t, "rules above the path", diff("--gitignore", "--path=app"), "M /app/m.py\n")
	wantText(t, "an ignored path", diff("--gitignore", "--path=app/__pycache__"), "")
	wantFailure(t, c.Run("drive", "diff", "edited", "--exclude=["), "is not a pattern")

	must(t, fork, "sh", "-ec", `rm -r app; echo 1 >db; echo 1 >db-wal; echo 1 >a.log; echo 1 >keep.log`)
	wantText(t, "several patterns", diff("--exclude=*.py", "--exclude=*-wal", "--exclude=*.log", "--exclude=!keep.log"), "D /app/\nA /db\nA /keep.log\n")
	must(t, fork, "sh", "-ec", `sqlite3 real.db "create table t (x)"; echo 1 >real.db-wal`)
	wantFailure(t, c.Run("drive", "diff", "edited", "--exclude=*-wal"), `"/real.db-wal" cannot be left out alone`)

	for drive, dir := range map[string]string{"python": parent, "edited": fork} {
		c.Do("umount", dir)
		c.Do("drive", "delete", drive)
	}
}
