//go:build long

package e2e

import (
	"path/filepath"
	"slices"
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
			must(t, "/", "cp", buildRelease(t, commit), program)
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
			wantFailure(t, c.Run("drive", "refresh", p.b.name), "--endpoint")
			p.fails("--endpoint")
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
		})
	}
}
