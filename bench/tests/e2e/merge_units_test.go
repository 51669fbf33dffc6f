package e2e

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// forkedDrive is a new drive, with a mount.
type forkedDrive struct {
	t         *testing.T
	c         *cluster.Cluster
	name, dir string
}

func newForkedDrive(t *testing.T, c *cluster.Cluster, name, script string) forkedDrive {
	c.Do("drive", "create", name)
	d := forkedDrive{t, c, name, c.Mount(name, name)}
	d.sh(script)
	return d
}

func (d forkedDrive) sh(script string) string {
	d.t.Helper()
	return must(d.t, d.dir, "sh", "-ec", script)
}

func (d forkedDrive) fork(name string) forkedDrive {
	d.c.Do("drive", "fork", d.name, name)
	return forkedDrive{d.t, d.c, name, d.c.Mount(name, name)}
}

func (d forkedDrive) wantConflicts(want string, flags ...string) {
	d.t.Helper()
	r := d.c.Run(append([]string{"drive", "merge", d.name}, flags...)...)
	if r.Code != 1 || r.Stdout != want {
		d.t.Errorf("%v\nwant:\n%s", r, want)
	}
}

// holdDatabase runs statements in a sqlite3 that then stays open, so that its changes are only in the WAL.
func (d forkedDrive) holdDatabase(sql string) {
	cmd := exec.Command("sqlite3", "-bail", d.dir+"/app.db")
	in, err := cmd.StdinPipe()
	noError(d.t, err)
	out, err := cmd.StdoutPipe()
	noError(d.t, err)
	noError(d.t, cmd.Start())
	d.t.Cleanup(func() {
		noError(d.t, in.Close())
		noError(d.t, cmd.Wait())
	})
	fmt.Fprintln(in, sql+"; select count(*) from notes;")
	var rows int
	_, err = fmt.Fscan(out, &rows)
	noError(d.t, err)
}

func TestMergeUnits(t *testing.T) {
	cluster.Need(t, "git", "sqlite3", "make")
	c := start(t, 1)

	t.Run("sqlite", func(t *testing.T) {
		insert := func(who string, rows int) string {
			return fmt.Sprintf("insert into notes select '%s', hex(randomblob(50)) from generate_series(1, %d)", who, rows)
		}
		const check = `sqlite3 app.db "pragma integrity_check; select who, count(*) from notes group by who"`
		parent := newForkedDrive(t, c, "db", `sqlite3 app.db "pragma journal_mode=wal; create table notes(who, body); create index i on notes(body); `+insert("base", 200)+`"`)
		writer, reader, rejected := parent.fork("writer"), parent.fork("reader"), parent.fork("rejected")
		writer.holdDatabase(insert("fork", 20))
		rejected.holdDatabase(insert("rejected", 20))
		reader.holdDatabase("")
		parent.sh(`sqlite3 app.db "` + insert("parent", 500) + `"`)

		c.Do("drive", "merge", "reader")
		writer.wantConflicts("conflict: /app.db (modified in db, modified in writer): it is a database\n")
		c.Do("drive", "merge", "rejected", "--ours")
		wantText(t, "the parent's database", parent.sh("ls; "+check), "app.db\nok\nbase|200\nparent|500\n")
		c.Do("drive", "merge", "writer", "--theirs")
		wantText(t, "the fork's database", parent.sh(check), "ok\nbase|200\nfork|20\n")

		late := parent.fork("late")
		late.sh(`sqlite3 app.db "delete from notes where who = 'base'"`)
		parent.sh(": >app.db-wal; echo opened >app.db-shm")
		c.Do("drive", "merge", "late")
		wantText(t, "a database that the parent only opened", parent.sh("ls; "+check), "app.db\nok\nfork|20\n")
	})

	t.Run("renames", func(t *testing.T) {
		parent := newForkedDrive(t, c, "moved", `sqlite3 a.db "create table t (x)"; cp a.db b.db
			mkdir level; echo MANIFEST-1 | tee level/CURRENT level/MANIFEST-1 level/LOG`)
		fork := parent.fork("moved-1")
		parent.sh("mv a.db c.db; echo o >c.db-wal; echo o >>b.db; mv level/LOG level/LOG.old.1")
		fork.sh("echo t >>a.db; mkdir d; mv b.db d; echo t >d/b.db-wal; mv level/LOG level/LOG.old.2")
		fork.wantConflicts("conflict: /a.db (removed in moved, modified in moved-1)\nconflict: /b.db (modified in moved, removed in moved-1)\n")
	})

	t.Run("directories and patterns", func(t *testing.T) {
		parent := newForkedDrive(t, c, "stores", `mkdir -p level pg/global pg/base data/index; echo MANIFEST-1 >level/CURRENT; touch level/MANIFEST-1 level/1.log pg/PG_VERSION
			seq 100 >a.shp; touch a.dbf b.shp b.dbf; printf '\357\273\277*.shp *.dbf\r\ndata/index/\r\n' >.merge-units`)
		fork := parent.fork("stores-1")
		parent.sh(`echo o >level/2.ldb; rm level/1.log; echo o >pg/postmaster.pid; sed -i 1d a.shp; echo o >data/index/o; echo o >b.shp`)
		fork.sh(`echo t >level/3.ldb; echo t >pg/base/1; sed -i 99d a.shp; echo t >data/index/t`)
		fork.wantConflicts(`conflict: /a.shp (modified in stores, modified in stores-1): .merge-units makes it a unit
conflict: /data/index (modified in stores, modified in stores-1): .merge-units makes it a unit
conflict: /level (modified in stores, modified in stores-1): it is the data directory of a database
`)
		fork.sh(`echo '**/x' >data/.merge-units`)
		wantFailure(t, c.Run("drive", "merge", fork.name), `"/data/.merge-units" in drive "stores-1": line 1`)
		fork.sh("rm data/.merge-units")
		c.Do("drive", "merge", fork.name, "--theirs")
		must(t, c.Root, "diff", "-r", "--exclude=b.shp", parent.dir, fork.dir)
		wantText(t, "another unit", parent.sh("cat b.shp"), "o\n")
	})

	t.Run("git", func(t *testing.T) {
		commit := func(name string) string {
			return fmt.Sprintf("echo %s >>%[1]s.txt; git add .; git commit -qm %[1]s; ", name)
		}
		const state = "git fsck --strict --no-dangling 2>&1; git branch --format='%(refname:short) %(subject)'; git status --short"
		parent := newForkedDrive(t, c, "repo", "git init -q -b main; "+commit("base"))
		one, two, idle, busy := parent.fork("one"), parent.fork("two"), parent.fork("idle"), parent.fork("busy")
		one.sh(commit("one"))
		two.sh(commit("two") + "git gc -q")
		idle.sh("touch base.txt; git status")
		busy.sh(commit("busy") + "git bisect start")

		c.Do("drive", "merge", "one")
		c.Do("drive", "merge", "idle")
		wantText(t, "after one commit", parent.sh(state), "main one\n")
		if got := c.Do("drive", "merge", "two", "--dry-run", "--json"); !strings.Contains(got, `"kept_refs":[{"repository":"/.git","ref":"refs/heads/main","as":"refs/heads/from-two/main"}]`) {
			t.Errorf("a dry run: %s", got)
		}
		if got := c.Do("drive", "merge", "two"); !strings.HasSuffix(got, "both sides changed refs/heads/main in /.git; the other version is kept as refs/heads/from-two/main\n") {
			t.Errorf("the second commit: %s", got)
		}
		wantText(t, "after two commits", parent.sh(state), "from-two/main two\nmain one\n?? two.txt\n")
		two.sh(commit("more"))
		c.Do("drive", "merge", "two")
		wantText(t, "after a later commit", parent.sh(state), "from-two/main more\nmain one\n?? more.txt\n?? two.txt\n")
		parent.sh("git add -A; git commit -qm merged; git merge -q -s ours -m joined from-two/main; git branch -qd from-two/main")

		busy.wantConflicts(`conflict: /.git (modified in repo, modified in busy): it is a git repository, and an operation is in progress: there is "BISECT_START"` + "\n")
		c.Do("drive", "merge", "busy", "--theirs")
		wantText(t, "after a conflict", parent.sh(state), "main busy\nreplaced/main joined\n?? more.txt\n?? one.txt\n?? two.txt\n")
	})

	t.Run("git in both directions", func(t *testing.T) {
		const commit = "echo %s >%[1]s; git add %[1]s; git commit -qm %[1]s"
		const state = "git fsck --strict --no-dangling 2>&1; git branch --show-current; git log -1 --format=%s"
		parent := newForkedDrive(t, c, "both", "git init -q -b main; "+fmt.Sprintf(commit, "base"))
		onMain, onBranch := parent.fork("on-main"), parent.fork("on-branch")
		parent.sh(fmt.Sprintf(commit, "p"))
		onMain.sh(fmt.Sprintf(commit, "m"))
		onBranch.sh("git checkout -qb feature; " + fmt.Sprintf(commit, "b"))
		for range 2 {
			for _, fork := range []string{"on-main", "on-branch"} {
				c.Do("drive", "update", fork)
				c.Do("drive", "merge", fork)
			}
			wantText(t, "the parent", parent.sh(state+"; ls"), "main\np\nb\nbase\nm\np\n")
			wantText(t, "the fork on main", onMain.sh(state), "main\nm\n")
			wantText(t, "the fork on its branch", onBranch.sh(state), "feature\nb\n")
		}
		c.Do("drive", "update", "on-main")
		onMain.sh("echo s >s; git add s")
		c.Do("drive", "merge", "on-main")
		wantText(t, "an index that lacks the parent's commit", parent.sh("git status --short"), "?? b\n?? m\n?? s\n")
		c.Do("drive", "update", "on-main")
		c.Do("drive", "merge", "on-main", "--exclude", ".git")
		onMain.sh("git commit -qm s")
		c.Do("drive", "merge", "on-main", "--exclude", ".git")
		c.Do("drive", "merge", "on-main")
		wantText(t, "after merges without .git", parent.sh(state+"; git log -1 --format=%s from-on-main/main"), "main\np\ns\n")
		c.Do("drive", "update", "on-main")
		onMain.sh("git add -A; git commit -qm all; git merge -q -s ours -m joined from-both/main")
		c.Do("drive", "merge", "on-main")
		wantText(t, "after git merge in the fork", parent.sh(state+"; git status --short"), "main\njoined\n")
	})

	t.Run("git checkouts", func(t *testing.T) { checkGitCheckouts(t, c) })
	t.Run("git hooks", func(t *testing.T) { checkGitHooks(t, c) })
	t.Run("both pulled", func(t *testing.T) { checkBothPulled(t, c) })
	t.Run("random commands", func(t *testing.T) { compareWithGit(t, c, 5) })

	// The pack is too large to be read whole, and a worktree names its repository by a relative path.
	t.Run("nested repositories", func(t *testing.T) {
		parent := newForkedDrive(t, c, "nested", `git init -q -b main lib; cd lib; seq 100 >f; git add f; git commit -qm base; cd ..
			git clone -q --bare lib bare; git clone -q lib app; cd app; git -c protocol.file.allow=always submodule -q add ../lib sub
			head -c 5000000 /dev/urandom >big; git add .; git commit -qm big; git worktree add -q ../tree
			echo 'gitdir: ../app/.git/worktrees/tree' >../tree/.git; echo ../../../../tree/.git >.git/worktrees/tree/gitdir; git config gc.worktreePruneExpire never`)
		fork := parent.fork("nested-1")
		const work = `for d in app/sub app tree; do (cd $d; sed -i %[1]sd f; git commit -qam %[1]s); done; git -C app/sub push -q ../../bare main
			sed -i %[1]sd app/f; git -C app stash -q; git -C app gc -q; git -C bare gc -q`
		parent.sh(fmt.Sprintf(work, "1"))
		fork.sh(fmt.Sprintf(work, "90"))
		c.Do("drive", "merge", fork.name)
		wantText(t, "the repositories", parent.sh(`for d in app/sub app bare; do git -C $d fsck --strict --no-dangling 2>&1
			git -C $d for-each-ref --format='%(refname)' '**/from-*/**' | sed 's,.*from-nested-1/,,; s,/.*,,' | xargs; done
			for d in app/sub app tree; do git -C $d status --short; wc -l <$d/f; done`), "main\nstash main tree\nmain\n M f\n98\n M f\n m sub\n98\n M f\n98\n")
	})
	c.Do("fsck")
}
