package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// describeRestored returns all that `restore --drive` keeps.
func describeRestored(t *testing.T, dir string) string {
	t.Helper()
	return must(t, dir, "sh", "-ec", `find . -printf '%p %y %m %n %U %G %s %b %T@ %l\n' | sort; find . -type f -exec md5sum {} + | sort
		find . -type c -exec stat -c %t:%T {} +; find . -print0 | sort -z | xargs -0 getfattr -h -d -m -`)
}

func TestRestoreOneDrive(t *testing.T) {
	cluster.Need(t, "setfattr", "setfacl")
	c := start(t, 1)
	a, dest := c.Mount("demo", "a", "--acl"), c.Root+"/backup"
	must(t, a, "sh", "-ec", `mkdir -p d/e empty many; yes top secret | head -c 9000000 >d/big; echo top secret >d/e/small; ln d/big link
		ln -s ../big d/e/symlink; chown -h 5:6 d/e/symlink; truncate -s 20M d/sparse; mkfifo fifo; mknod null c 1 3
		dd if=/dev/urandom of=d/sparse bs=64k seek=99 count=1 conv=notrunc status=none; setfattr -n user.k -v v d/big . d
		chown 12:34 d/e/small . d; chmod 6755 d/e/small; chmod 2750 d; setfacl -m u:7:r d/sparse; setfacl -d -m u:8:rwx d
		touch "$(printf 'odd\n\377')"; seq 300000 | split -b 6000 - many/`)
	c.Do("drive", "set", "demo", "--max-files", "1000000")
	c.Do("sync", a)
	c.Do("drive", "snapshot", "demo", "s")
	c.Do("drive", "fork", "demo", "fork")
	fork := c.Mount("fork", "fork", "--acl")
	must(t, fork, "sh", "-ec", "echo changed | dd of=d/big seek=9 conv=notrunc status=none; truncate -s 5000001 d/big; rm -r many")
	c.Do("sync", fork)
	want := describeRestored(t, a)
	if r := c.Run("backup", dest, "--backup-key", c.Data+"/cluster.key"); r.Code != 0 || !strings.Contains(r.Stderr, "keep a copy of") {
		t.Fatal(r)
	}
	must(t, dest, "sh", "-c", `! grep -r -e secret -e symlink . && test $(cat blocks/*/* | wc -c) -lt 2000000`)
	restore := func(args ...string) []string { return append([]string{"restore", dest, "--drive"}, args...) }

	c.Do(restore("fork", "--to", "new")...)
	wantText(t, "a fork", describeRestored(t, c.Mount("new", "new", "--acl")), describeRestored(t, fork))
	c.Do(restore("demo@s", "--path", "d/", "--to", "other:/x/y")...)
	must(t, c.Mount("other", "other", "--acl"), "diff", "-r", "x/y", a+"/d")
	if out := c.Do("drive", "get", "other", "--json"); !strings.Contains(out, ":1000000") {
		t.Errorf("the quota is gone: %s", out)
	}

	must(t, a, "rm", "-r", "d")
	c.Do(restore("demo", "--path", "/d/e/small")...)
	c.Do(restore("demo")...)
	wantText(t, "after a deletion", describeRestored(t, a), want)

	c.Do(restore("demo", "--path", "/d/e/small", "--to", "demo:/private")...)
	must(t, a, "sh", "-ec", "echo newer >private; setfacl --set u::rw,u:7:rw,g::-,m::rw,o::- private")
	c.Do(restore("demo", "--path", "/d/e/small", "--to", "demo:/private", "--existing", "overwrite")...)
	wantText(t, "an ACL that is newer than the backup", must(t, a, "sh", "-ec", "cat private; getfacl -cn private; rm private"),
		"top secret\nuser::rw-\nuser:7:rw-\ngroup::---\nmask::rw-\nother::---\n\n")

	must(t, a, "sh", "-ec", "echo newer >d/e/small; rm fifo; setfattr -n user.extra d; chmod 777 d")
	changed := describeRestored(t, a)
	wantFailure(t, c.Run(restore("demo")...), `"/d/e/small"`)
	wantFailure(t, c.Run(restore("demo", "--path", "link", "--to", "demo:/d", "--existing", "overwrite")...), "never replace each other")
	wantFailure(t, c.Run(restore("demo", "--path", "link", "--to", "demo:/d/e/symlink/x")...), "not a directory")
	wantFailure(t, c.Run(restore("demo", "--path", "absent", "--to", "unmade")...), `has no "/absent"`)
	wantFailure(t, c.Run("drive", "get", "unmade"), "unmade")
	wantFailure(t, c.Run(restore("absent")...), "demo, fork")
	wantFailure(t, c.Run(restore("")...), "must not be empty")
	wantText(t, "after refusals", describeRestored(t, a), changed)
	c.Do(restore("demo", "--existing", "keep")...)
	must(t, a, "sh", "-ec", "grep newer d/e/small; test -p fifo; rm -r many")
	c.Do(restore("demo", "--existing", "overwrite")...)
	wantText(t, "after overwriting", describeRestored(t, a), want)

	blocks, _ := filepath.Glob(dest + "/blocks/*/*")
	for _, block := range blocks {
		noError(t, os.Truncate(block, 70))
	}
	verified := c.Run("restore", dest, "--verify-only")
	for _, name := range []string{`demo "/d/big"`, `demo "/link"`, `demo "/many/aa"`, `demo "/many/ab"`, `demo@s "/d/sparse"`, `fork "/link"`} {
		wantFailure(t, verified, name)
	}
	if strings.Contains(verified.Stderr, "small") || strings.Contains(verified.Stderr, `fork "/many`) {
		t.Errorf("intact or deleted files are named: %v", verified)
	}
	wantFailure(t, c.Run(restore("demo", "--existing", "overwrite")...), "add --skip-damaged")
	wantFailure(t, c.Run(restore("demo", "--existing", "overwrite", "--skip-damaged")...), "/d/big")
	wantText(t, "after restoring a damaged backup", describeRestored(t, a), want)

	// The key of this backup is not where it was, as on a new machine.
	c.Do("key", "backup.key")
	c.Do("backup", dest, "--backup-key", "backup.key")
	must(t, c.Root, "mv", "backup.key", "saved.key")
	wantFailure(t, c.Run("backup", "prune", dest, "--keep", "0"), "which backups to keep")
	c.Do("backup", "prune", dest, "--keep", "1")
	must(t, dest, "test", "!", "-e", blocks[0])
	c.Do("restore", dest, "--verify-only")
	wantFailure(t, c.Run(restore("demo")...), "pass --backup-key")
	wantFailure(t, c.Run(restore("demo", "--backup-key", c.Data+"/cluster.key")...), "with another key")
	c.Do("drive", "create", "last")
	c.Do("drive", "set", "last", "--max-bytes", "1M")
	last := restore("demo", "--backup-key", "saved.key", "--to", "last")
	wantFailure(t, c.Run(last...), "raise the quota")
	c.Do("drive", "set", "last", "--max-bytes", "none")
	c.Do(last...)
	wantText(t, "after a prune and a full drive", describeRestored(t, c.Mount("last", "last", "--acl")), want)
	if r := c.Run("backup", dest); r.Code != 0 || !strings.Contains(r.Stderr, "if you forgot --backup-key") {
		t.Errorf("a backup that goes back to the cluster key: %+v", r)
	}
	c.Do("fsck")
}
