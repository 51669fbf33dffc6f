//go:build long

package e2e

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// The fixtures of TestReleasedDataOpens have no bucket, so each release with imports makes this data anew.
func TestReleasedImportsAndPushesContinue(t *testing.T) {
	cluster.Need(t, "git")
	s3 := startMinIO(t)
	for _, commit := range releases[slices.Index(releases, "16c3437c"):] {
		t.Run(commit, func(t *testing.T) {
			program := filepath.Join(t.TempDir(), "agentdrive")
			old := buildRelease(t, commit)
			must(t, "/", "cp", old, program)
			c := cluster.Start(t, cluster.Options{Bin: program, Nodes: 1})
			p := &pushCase{t: t, c: c, b: s3.newBucket(t, "release-"+commit, true), fork: "try"}
			for key, content := range importedObjects() {
				p.b.put(t, "set/"+key, content)
			}
			c.Do("drive", "import", p.b.name, p.b.url("set"))
			c.Do("drive", "fork", p.b.name, p.fork)
			p.dir = c.Mount(p.fork, "released")
			p.sh("printf old >a; printf old >result; printf old >undone; rm dir/c")
			p.push("M /a\nD /dir/c\nA /result\nA /undone\n", "--delete")
			c.Do("down")

			must(t, "/", "cp", "--remove-destination", binary, program)
			c.Up()
			p.dir = c.Mount(p.fork, "new")
			t.Setenv("AWS_ENDPOINT_URL_S3", newS3Relay(t, minioAddress).URL)
			knowsServices := commit != "16c3437c" // later releases record the endpoint, and then ignore the variable
			if knowsServices {
				p.push("")
			} else {
				wantFailure(t, c.Run("drive", "refresh", p.b.name), "--endpoint")
				p.fails("--endpoint")
			}
			t.Setenv("AWS_ENDPOINT_URL_S3", "http://"+minioAddress)
			p.sh("cat b >>result; rm undone")
			p.push("M /result\n", "--path", "/result")
			p.b.put(t, "set/dir/c", "third")
			p.push("not stored: /dir/c (the last push deleted the object, and somebody has put it back)\nD /undone\n", "--delete")
			p.sh("printf third >dir/c")
			wantOutput(t, c.Run("drive", "get", p.fork), "is at http://"+minioAddress)
			p.wantObjects(map[string]string{"a": "old", "result": "oldsecond"})
			p.refreshAndUpdate()
			p.push("")
			c.Do("fsck")

			released := func(args ...string) (string, error) {
				out, err := exec.Command(old, append(args, "--data", c.Data)...).CombinedOutput()
				return string(out), err
			}
			p.sh("printf new >latest")
			commands := [][]string{{"drive", "refresh", p.b.name}, {"drive", "push", p.fork, "--dry-run"}}
			for _, args := range commands {
				if out, err := released(args...); err != nil {
					t.Errorf("the release's %v: %v: %s", args, err, out)
				}
			}
			c.Do("drive", "refresh", p.b.name, "--endpoint", newS3Relay(t, minioAddress).URL)
			for _, args := range commands {
				if out, err := released(args...); (err == nil) != knowsServices || err != nil && !strings.Contains(out, "another service") {
					t.Errorf("the release's %v for a drive at another service: %v: %s", args, err, out)
				}
			}
			c.Do("drive", "refresh", p.b.name)
		})
	}
}

func TestUpdateWarnsOfAPushWithoutRecords(t *testing.T) {
	cluster.Need(t, "git")
	program := filepath.Join(t.TempDir(), "agentdrive")
	must(t, "/", "cp", buildRelease(t, "16c3437c"), program)
	b := startMinIO(t).newBucket(t, "unrecorded", true)
	c := cluster.Start(t, cluster.Options{Bin: program, Nodes: 1})
	b.put(t, "set/a", "first")
	c.Do("drive", "import", b.name, b.url("set"))
	for fork, flags := range map[string][]string{"whole": nil, "filtered": {"--path", "/filtered-1"}} {
		c.Do("drive", "fork", b.name, fork)
		must(t, c.Mount(fork, fork), "touch", fork+"-1", fork+"-2")
		c.Do(append([]string{"drive", "push", fork}, flags...)...)
	}
	c.Do("down")
	must(t, "/", "cp", "--remove-destination", binary, program)
	c.Up()

	wantWarning := func(want bool, args ...string) {
		t.Helper()
		r := c.Run(append([]string{"drive", "update"}, args...)...)
		if r.Code != 0 || strings.Contains(r.Stderr, "did not record") != want {
			t.Errorf("want a warning: %v; got %v", want, r)
		}
	}
	c.Do("drive", "refresh", b.name)
	wantWarning(false, "whole")
	wantWarning(true, "filtered", "--dry-run")
	wantWarning(true, "filtered")
	c.Do("drive", "push", "filtered")
	wantWarning(false, "filtered")
}
