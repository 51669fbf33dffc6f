package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

const historyGit = `export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@localhost GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@localhost; `

// Three agents work in one repository. One commits, removes src and overwrites a shared file, while the others go on.
func TestUndoOneAgent(t *testing.T) {
	cluster.Need(t, "git")
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, NoRespawn: true})
	c.Do("drive", "create", "work")
	owner := c.Mount("work", "owner")
	must(t, owner, "sh", "-ec", historyGit+`git init -q -b main; mkdir -p src/lib green blue; for i in $(seq 30); do seq $i 9000 >src/lib/f$i; done
		echo main >src/main.go; echo start >shared; git add -A; git commit -qm start; touch lock`)
	wantFailure(t, c.Run("drive", "log", "work"), "--history 7d")
	c.Do("drive", "set", "work", "--history", "7d")
	dirs, tokens := map[string]string{}, map[string]string{}
	for _, name := range []string{"red", "green", "blue"} {
		tokens[name] = filepath.Join(c.Root, name+".token")
		write(t, tokens[name], c.Do("token", "create", "work", "--labels", "agentdrive/author="+name))
		dirs[name] = c.Mount("work", name, "--token-file", tokens[name])
	}
	wantContains := func(got string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(got, part) {
				t.Errorf("%q is not in:\n%.3000s", part, got)
			}
		}
	}

	t.Log("an agent's last turn is undone and redone")
	must(t, dirs["blue"], "sh", "-ec", `echo one >notes; sed -i s/one/two/ notes; sed -i s/two/three/ notes; echo new >later`)
	turn := strings.Split(strings.TrimSpace(c.Do("drive", "log", "work", "--by", "blue", "--limit", "4", "--ids")), "\n")
	for i, want := range []string{"CREATE  /later", "WRITE   /notes", "WRITE   /notes", "CREATE  /notes"} {
		wantContains(turn[i], want)
	}
	c.Do("drive", "undo", "work", "--by", "blue", "--since", strings.Fields(turn[1])[0])
	wantText(t, "after the undo of a turn", must(t, owner, "sh", "-ec", `test ! -e later; ! ls | grep ^sed; cat notes`), "two\n")
	wantContains(c.Do("drive", "redo", "work"), "took back undo/blue")
	wantText(t, "after the redo", must(t, owner, "cat", "notes", "later"), "three\nnew\n")
	wantFailure(t, c.Run("drive", "undo", "work", "--by", "blue", "-X", "mine"), "ours or theirs")

	t.Log("one of three agents is undone")
	must(t, dirs["green"], "sh", "-ec", `echo green >>src/main.go; echo new >src/green.go`)
	must(t, dirs["red"], "sh", "-ec", historyGit+`echo red >red; flock lock git add red; flock lock git commit -qm red`)
	stop, done := filepath.Join(c.Root, "stop"), make(chan cluster.Result, 2)
	for _, name := range []string{"green", "blue"} {
		go func() {
			done <- cluster.Exec(t.Context(), dirs[name], 3*time.Minute, []string{"ME=" + name, "STOP=" + stop}, "sh", "-ec", historyGit+`
				for i in $(seq 100000); do
					echo $i >$ME/$i; echo "$ME $i" >>shared; sleep 0.05
					[ $((i % 10)) != 1 ] || flock lock sh -ec "git add $ME; git commit -qm $ME"
					[ ! -e $STOP ] || break
				done; echo $ME $i`)
		}()
	}
	bothAppend := func() {
		t.Helper()
		before, _ := os.ReadFile(owner + "/shared")
		c.Eventually("both agents append", func() bool {
			text, _ := os.ReadFile(owner + "/shared")
			more := strings.TrimPrefix(string(text), string(before))
			return strings.Count(more, "green") > 2 && strings.Count(more, "blue") > 2
		})
	}
	bothAppend()
	// With O_APPEND, its write cannot land on a line that another agent adds after the truncation.
	must(t, dirs["red"], "sh", "-ec", `rm -rf src; truncate -s 0 shared; echo garbage >>shared`)
	bothAppend()
	restart := c.Kill(c.LeaderOf(1))
	bothAppend()
	wantContains(c.Do("drive", "log", "work", "/src", "--by", "red", "--since", "1h"), "REMOVE  /src/\n", "REMOVE  /src/lib/f7\n")
	wantContains(c.Do("drive", "diff", "work", "--by", "red", "--patch", "--exclude", ".git"), "-main\n-green\n", "+garbage\n", "+++ b/red\n")
	wantContains(c.Do("drive", "undo", "work", "--by", "red", "--dry-run"), "would undo")
	wantContains(c.Do("drive", "undo", "work", "--by", "red"), "undid")
	bothAppend()
	wantContains(c.Do("drive", "undo", "work", "--by", "red"), "nothing to undo")
	write(t, stop, "")
	for range 2 {
		var name string
		var last int
		r := <-done
		if _, err := fmt.Sscan(r.Stdout, &name, &last); err != nil {
			t.Fatal(r)
		}
		must(t, owner, "bash", "-ec", fmt.Sprintf(`diff <(grep %[1]s shared) <(seq -f '%[1]s %%g' %[2]d); diff <(cd %[1]s; cat $(seq %[2]d)) <(seq %[2]d)
			test $(git log --oneline | grep -c %[1]s) = %[3]d`, name, last, (last+9)/10))
	}
	wantText(t, "after the undo", must(t, owner, "sh", "-ec", `git fsck --no-dangling; test ! -e red; grep -v '^green\|^blue' shared; cat src/main.go src/green.go; git status -s src`),
		"start\nmain\ngreen\nnew\n M src/main.go\n?? src/green.go\n")
	restart()

	t.Log("a deleted file is restored")
	at := time.Now().Format(time.RFC3339Nano)
	must(t, dirs["blue"], "rm", "-r", "src") // an undo ends its interval, so the state before this is kept
	wantContains(c.Do("drive", "restore", "work", "/src/main.go", "--at", at), "restored /src/main.go as it was at")
	wantText(t, "restored", must(t, dirs["green"], "sh", "-ec", `ls src; cat src/main.go`), "main.go\nmain\ngreen\n")

	t.Log("the mount of a fork warns of a worktree that leads into the parent")
	must(t, owner, "git", "worktree", "add", "-q", "--no-checkout", "tree")
	c.Do("drive", "fork", "work", "try")
	forkDir := filepath.Join(c.Root, "m", "try")
	wantContains(c.Run("mount", "try", forkDir).Stderr, "the git worktree", fmt.Sprintf("the parent's path %q", owner))
	c.Do("umount", forkDir)
	c.Do("drive", "delete", "try")

	t.Log("a token sees only its subtree")
	write(t, tokens["red"], c.Do("token", "create", "work", "--path", "/src", "--read-only"))
	log := c.Do("drive", "log", "work", "--token-file", tokens["red"])
	wantContains(log, "(undo/red)", "(restore)", "host/")
	if strings.Count(log, " /src") != strings.Count(log, "\n") {
		t.Error(log)
	}
	wantFailure(t, c.Run("drive", "log", "work", "/green", "--token-file", tokens["red"]), "outside the subtree")

	t.Log("expired history is freed")
	c.Do("drive", "set", "work", "--history", "1s")
	c.Eventually("the expiry", func() bool {
		return strings.Contains(c.Do("drive", "get", "work"), "0 entries take 0 B, and earlier file data 0 B")
	})
	c.WaitFor("healthy")
	c.Do("fsck")
}
