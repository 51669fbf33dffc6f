package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

const (
	makeOddFiles = `set -e; mkdir /odd; cd /odd
rm /etc/issue /etc/issue.net; rm -r /etc/apt; mkdir /etc/apt; touch /etc/apt/new; mv /etc/default /odd/moved
echo data >a; ln a hard; ln -s /etc/shadow soft; ln -s absent dangling; chown 1234:65535 a; chmod 6751 a; touch -d 2001-02-03 a
touch staff; chown 1234567890:65536 staff
printf x >"$(printf 'line\nbreak\377')"; mkdir -m 0 closed; head -c 1000000 /dev/urandom >random
truncate -s 500G sparse; echo end >>sparse; truncate -s +1G sparse`
	describeOddFiles = `set -e; cd /odd; find . /etc/apt -printf '%p %y %m %U:%G %T@ %l\n' -type f -printf '%p %n %s\n' | sort
ls /etc; cksum random hard moved/*; dd if=sparse bs=4 skip=125G count=1 status=none`
)

// savedFiles forks unusual files twice over, from a root in memory and from one on a volume.
func savedFiles(t *testing.T, c *cluster.Cluster) {
	for _, root := range [][]string{nil, {"--storage", "64M"}} {
		do(t, c, append([]string{"sandbox", "create", "odd", "--memory", "256"}, root...)...)
		do(t, c, "sandbox", "exec", "odd", makeOddFiles)
		want := do(t, c, "sandbox", "exec", "odd", describeOddFiles)
		if said := do(t, c, "sandbox", "fork", "odd", "odd-fork"); !strings.Contains(said, "no processes") {
			t.Errorf("the fork says %q", said)
		}
		do(t, c, "sandbox", "delete", "odd")
		do(t, c, "sandbox", "archive", "odd-fork")
		refuses(t, c, "unarchive it", "sandbox", "exec", "odd-fork", "true")
		do(t, c, "sandbox", "unarchive", "odd-fork")
		if got := do(t, c, "sandbox", "exec", "odd-fork", describeOddFiles); got != want {
			t.Errorf("%v: got\n%s\nwant\n%s", root, got, want)
		}
		do(t, c, "sandbox", "delete", "odd-fork")
	}
}

// savedStorage checks that a sandbox's root, volume and drive are saved at one instant, with unflushed writes.
func savedStorage(t *testing.T, c *cluster.Cluster) {
	const (
		writer = `(while echo >&3 && echo >&4 && echo >&5; do sleep 0.001; done) 3>/n 4>/v/n 5>/d/n >/dev/null 2>&1 & until [ -s /d/n ]; do sleep 0.01; done`
		count  = `stat -c %s /n /v/n /d/n | xargs`
		inStep = `set -- $(` + count + `); [ $1 -ge $2 -a $2 -ge $3 -a $3 -ge $(($1-1)) -a $3 -gt 0 ] && echo yes || echo $*`
	)
	do(t, c, "drive", "create", "ledger")
	do(t, c, "volume", "create", "state", "--size", "16M")
	do(t, c, "sandbox", "create", "origin", "--memory", "256", "--drive", "ledger=/d", "--volume", "state=/v")
	do(t, c, "sandbox", "exec", "origin", writer)
	do(t, c, "sandbox", "snapshot", "origin", "all", "--drives")
	do(t, c, "sandbox", "snapshot", "origin", "plain")
	do(t, c, "sandbox", "fork", "origin@all", "twin")
	wantOutput(t, c, "twin", inStep, "yes")
	then := strings.TrimSpace(do(t, c, "sandbox", "exec", "twin", count+"; echo more >>/v/n; echo more >>/d/n"))
	do(t, c, "sandbox", "fork", "twin", "grandchild")
	do(t, c, "sandbox", "delete", "grandchild")
	do(t, c, "volume", "delete", "state-grandchild")
	do(t, c, "sandbox", "delete", "twin")
	do(t, c, "sandbox", "restore", "origin", "--at", "all")
	wantOutput(t, c, "origin", count+"; touch /d/shared", then)

	refuses(t, c, "state-twin already exists", "sandbox", "fork", "origin", "twin")
	do(t, c, "volume", "delete", "state-twin")
	refuses(t, c, "ledger-twin already exists", "sandbox", "fork", "origin", "twin", "--drives")
	refuses(t, c, "another name", "sandbox", "fork", "origin", strings.Repeat("x", 49))
	refuses(t, c, "without drives", "sandbox", "fork", "origin@plain", "twin", "--drives")
	do(t, c, "sandbox", "archive", "origin")
	refuses(t, c, "sandbox:origin", "sandbox", "create", "origin-rival", "--volume", "state=/v")
	refuses(t, c, "unarchive it", "sandbox", "restore", "origin@all")
	do(t, c, "sandbox", "delete", "origin")
	do(t, c, "volume", "delete", "state")

	do(t, c, "sandbox", "fork", "origin@plain", "twin")
	do(t, c, "sandbox", "delete", "origin@plain")
	wantOutput(t, c, "twin", "ls /v/n /d/shared", "/d/shared /v/n")
	do(t, c, "sandbox", "delete", "twin")
	do(t, c, "drive", "delete", "ledger", "--force")
	refuses(t, c, "needs drive ledger", "sandbox", "fork", "origin@all", "origin-late")
	do(t, c, "sandbox", "delete", "origin@all")
	do(t, c, "volume", "delete", "state-twin")
}

// savedWithoutLoss checks that neither an archive nor a restore loses what was written.
func savedWithoutLoss(t *testing.T, c *cluster.Cluster) {
	const writer = `(until [ -e /stop ]; do echo >&3; echo >&4; done) 3>/n 4>>/d/n >/dev/null 2>&1 & until [ -s /d/n ]; do sleep 0.01; done`
	do(t, c, "drive", "create", "team")
	do(t, c, "volume", "create", "notes", "--size", "16M")
	do(t, c, "sandbox", "create", "keeper", "--memory", "256", "--drive", "team=/d", "--volume", "notes=/v")
	do(t, c, "sandbox", "exec", "keeper", "echo old >/v/f; "+writer)
	do(t, c, "sandbox", "archive", "keeper")
	do(t, c, "volume", "delete", "notes")
	do(t, c, "sandbox", "unarchive", "keeper")
	wantOutput(t, c, "keeper", `touch /stop; cat /v/f; set -- $(stat -c %s /d/n /n); [ $1 -le $2 -a $1 -ge $(($2-2)) ] || echo $*`, "old")

	do(t, c, "sandbox", "snapshot", "keeper", "start", "--drives")
	do(t, c, "drive", "snapshot", "team", "before-restore-mine")
	for i := range 5 {
		earlier := fmt.Sprint("before-restore-20200101-000000.000-old", i)
		do(t, c, "drive", "snapshot", "team", earlier)
		do(t, c, "volume", "snapshot", "notes", earlier)
	}
	do(t, c, "sandbox", "exec", "keeper", "echo new | tee /d/f >/v/f; sleep 1000 3>>/d/f >/dev/null 2>&1 &") // its own writer is not in the way
	mount := c.Mount("team", "restore")
	other, err := os.OpenFile(mount+"/f", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	refuses(t, c, "open for writing", "sandbox", "restore", "keeper@start")
	wantOutput(t, c, "keeper", "sleep 1000 3>>/d/f >/dev/null 2>&1 & cat /v/f", "new") // its own files are no obstacle
	other.Close()
	undo := read[struct{ UndoSnapshot string }](t, c, "sandbox", "restore", "keeper@start").UndoSnapshot
	wantOutput(t, c, "keeper", "ls /d; cat /v/f", "n old")
	left := do(t, c, "drive", "snapshots", "team") + do(t, c, "volume", "snapshots", "notes")
	restoreBesideWriter(t, c, mount)
	do(t, c, "sandbox", "delete", "keeper")
	do(t, c, "sandbox", "delete", "keeper@start")
	if strings.Contains(left, "-old0") || strings.Count(left, "-old1") != 2 || !strings.Contains(left, "-mine") {
		t.Errorf("only the oldest undo snapshots should be gone:\n%s", left)
	}
	do(t, c, "drive", "rollback", "team", "--at", undo)
	do(t, c, "volume", "rollback", "notes", "--at", undo)
	do(t, c, "sandbox", "create", "keeper", "--memory", "256", "--drive", "team=/d", "--volume", "notes=/v")
	wantOutput(t, c, "keeper", "cat /d/f /v/f", "new new")
	do(t, c, "sandbox", "delete", "keeper")
	do(t, c, "volume", "delete", "notes")
}

// restoreBesideWriter checks that each file that another mount creates during a restore is in the drive or its undo snapshot.
func restoreBesideWriter(t *testing.T, c *cluster.Cluster, mount string) {
	held, err := os.Create(mount + "/held")
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	var stop atomic.Bool
	defer stop.Store(true)
	made := make(chan int, 1)
	go func() {
		n := 0
		for ; !stop.Load() && os.Symlink("x", fmt.Sprint(mount, "/link-", n)) == nil; n++ {
			time.Sleep(time.Millisecond)
		}
		made <- n
	}()
	undo := read[struct{ UndoSnapshot string }](t, c, "sandbox", "restore", "keeper@start", "--force").UndoSnapshot
	stop.Store(true)
	n, before := <-made, c.Mount("team@"+undo, "undo")
	kept, _ := filepath.Glob(before + "/link-*")
	later, _ := filepath.Glob(mount + "/link-*")
	if len(kept) == 0 || len(kept)+len(later) != n {
		t.Errorf("of %d links, the undo snapshot has %d and the drive %d", n, len(kept), len(later))
	}
	held.Close()
	do(t, c, "umount", before)
	do(t, c, "umount", mount)
}

// savedAfterGrace checks that an archive has what processes write when they are told to end.
func savedAfterGrace(t *testing.T, c *cluster.Cluster) {
	api := bl{t: t, env: read[map[string]string](t, c, "env")}
	api.ask("POST", api.env["BL_API_URL"]+"/sandboxes", `{"metadata":{"name":"polite"},"spec":{"runtime":{"memory":256,"terminationGracePeriodSeconds":60}}}`, nil)
	do(t, c, "sandbox", "exec", "polite", `(trap 'echo bye >/f; exit' TERM; touch /f; while :; do sleep 0.1; done) >/dev/null 2>&1 & until [ -e /f ]; do sleep 0.01; done`)
	do(t, c, "sandbox", "archive", "polite")
	do(t, c, "sandbox", "unarchive", "polite")
	wantOutput(t, c, "polite", "cat /f", "bye")
	do(t, c, "sandbox", "delete", "polite")
}

func savedBySDKs(t *testing.T, c *cluster.Cluster) {
	cases(t, c, withScript(javascript(t), "forks.mjs"))
	cases(t, c, withScript(python(t), "forks.py"))
}
