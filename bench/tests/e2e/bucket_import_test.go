//go:build long

package e2e

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/minio/minio-go/v7"

	"agentdrive/bench/cluster"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// treeOf maps the paths below dir to the contents of files. The paths of directories end with a slash.
func treeOf(t *testing.T, dir string) map[string]string {
	t.Helper()
	tree := map[string]string{}
	noError(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			tree[path] = read(t, filepath.Join(dir, path))
		} else if path != "." {
			tree[path+"/"] = ""
		}
		return err
	}))
	return tree
}

func wantTree(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	if got := treeOf(t, dir); !maps.Equal(got, want) {
		t.Errorf("%s has\n%.40q\nwant\n%.40q", dir, got, want)
	}
}

func TestImportAndRefresh(t *testing.T) {
	cluster.Need(t)
	s3, proxy := startMinIO(t), startS3Proxy(t)
	c := start(t, 1)
	t.Run("versioned", func(t *testing.T) { importAndRefresh(t, c, s3.newBucket(t, "versioned", true), proxy, true) })
	t.Run("mistakes", func(t *testing.T) { importMistakes(t, c, s3.newBucket(t, "mistakes", false)) })
	t.Run("failures", func(t *testing.T) { importThroughFailures(t, c, s3.newBucket(t, "failures", true), proxy) })
	t.Run("outdated", func(t *testing.T) { refreshAfterAnother(t, c, s3.newBucket(t, "outdated", true)) })
	t.Run("versions later", func(t *testing.T) { importBeforeVersioning(t, c, s3.newBucket(t, "later", false)) })
	t.Run("copy", func(t *testing.T) { copyImported(t, c, s3.newBucket(t, "copied", true), proxy) })
	c.Do("fsck") // before objects are lost, in the bucket without versions
	t.Run("plain", func(t *testing.T) { importAndRefresh(t, c, s3.newBucket(t, "plain", false), proxy, false) })
	proxy.wantNoWrites(t)
}

func copyImported(t *testing.T, c *cluster.Cluster, b userBucket, proxy *s3Proxy) {
	content := strings.Repeat("0123456789", 500_000)
	b.put(t, "a", content)
	c.Do("drive", "import", b.name, b.url(""))
	c.Do("drive", "fork", b.name, "copies")
	proxy.takeRequests()
	wantOutput(t, c.Run("cp", b.name+":/a", "copies:/b"), "4.8 MiB shared")
	if requests := proxy.takeRequests(); len(requests) > 0 {
		t.Errorf("the copy has sent %q", requests)
	}
	b.put(t, "a", "new")
	c.Do("drive", "refresh", b.name)
	c.Do("drive", "update", "copies")
	if c.Do("cat", "copies:/b") != content {
		t.Error("the copy differs")
	}
	c.Do("drive", "delete", "copies")
	c.Do("drive", "delete", b.name)
}

// The fork's name is like those that a refresh deletes.
func importBeforeVersioning(t *testing.T, c *cluster.Cluster, b userBucket) {
	const fork = "agentdrive-refresh-mine"
	b.put(t, "a", "old")
	c.Do("drive", "import", b.name, b.url(""))
	c.Do("drive", "fork", b.name, fork)
	noError(t, b.EnableVersioning(t.Context(), b.name))
	c.Do("drive", "refresh", b.name, "--check-versioning")
	c.Do("drive", "update", fork)
	b.put(t, "a", "new")
	wantText(t, "the imported version", c.Do("cat", fork+":/a"), "old")
	c.Do("drive", "delete", fork)
	c.Do("drive", "delete", b.name)
}

func importAndRefresh(t *testing.T, c *cluster.Cluster, b userBucket, proxy *s3Proxy, versioned bool) {
	drive, fork := b.name, b.name+"-try"
	tree := map[string]string{
		"a.txt": "text", "a/": "", "a/b": "below", "a+b/": "", "empty": "", "folder/": "", "odd é+%20 &?#\"<.txt": "odd", "same-size": "old",
		"becomes-dir": "", "large": strings.Repeat("0123456789abcde", 600_000),
	}
	for key, content := range tree {
		b.put(t, "set/"+key, content)
	}
	for _, key := range []string{"set/", "set/gone/deep/file", "set/becomes-file/x", "set/deleted", "settings"} {
		b.put(t, key, "")
	}
	b.remove(t, "set/deleted")
	maps.Copy(tree, map[string]string{"gone/": "", "gone/deep/": "", "gone/deep/file": "", "becomes-file/": "", "becomes-file/x": ""})

	r := c.Run("drive", "import", drive, b.url("set/"))
	wantOutput(t, r, ": 9 files, 8.6 MiB\n")
	if warned := strings.Contains(r.Stderr, "keeps no versions"); warned == versioned {
		t.Errorf("the warning about versions: %v", r)
	}
	mirror := c.Mount(drive, drive)
	wantTree(t, mirror, tree)
	c.Do("drive", "fork", drive, fork)

	proxy.takeRequests()
	wantOutput(t, c.Run("drive", "refresh", drive), "0 added, 0 modified, 0 removed")
	if requests := proxy.takeRequests(); len(requests) != map[bool]int{false: 3, true: 5}[versioned] {
		t.Errorf("a refresh without changes has sent %q", requests)
	}

	old := maps.Clone(tree)
	for _, key := range []string{"gone/deep/file", "becomes-file/x", "folder/"} {
		b.remove(t, "set/"+key)
	}
	// MinIO lists nothing below a key that has a version or a delete marker.
	noError(t, b.RemoveObject(t.Context(), b.name, "set/becomes-dir", minio.RemoveObjectOptions{ForceDelete: true}))
	maps.DeleteFunc(tree, func(key, _ string) bool {
		return strings.HasPrefix(key, "gone") || strings.HasPrefix(key, "becomes") || key == "folder/"
	})
	for key, content := range map[string]string{"same-size": "new", "empty": "full", "a.txt": "", "becomes-file": "file", "becomes-dir/x": "x"} {
		b.put(t, "set/"+key, content)
		tree[key] = content
	}
	tree["becomes-dir/"] = ""
	wantOutput(t, c.Run("drive", "refresh", drive), "2 added, 3 modified, 3 removed")
	wantTree(t, mirror, tree)
	wantOutput(t, c.Run("drive", "refresh", drive), "0 added, 0 modified, 0 removed")

	work := c.Mount(fork, fork)
	if versioned {
		wantTree(t, work, old)
	}
	write(t, work+"/result", "mine")
	c.Do("drive", "update", fork)
	tree["result"] = "mine"
	wantTree(t, work, tree)
	wantFailure(t, c.Run("drive", "refresh", fork), "drive update "+fork)
	wantFailure(t, c.Run("drive", "import", drive, b.url("set")), "drive refresh "+drive)
}

func importMistakes(t *testing.T, c *cluster.Cluster, b userBucket) {
	write(t, c.Mount("demo", "demo")+"/mine", "kept")
	wantFailure(t, c.Run("drive", "import", "demo", b.url("")), "already exists")
	wantFailure(t, c.Run("drive", "refresh", "demo"), "was not imported")
	wantFailure(t, c.Run("drive", "import", "other", "https://example/data"), "s3://BUCKET/PREFIX")
	wantFailure(t, c.Run("drive", "import", "other", "s3://absent"), "does not exist")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	wantFailure(t, c.Run("drive", "import", "other", b.url("")), "check the S3 credentials")
	t.Setenv("AWS_SECRET_ACCESS_KEY", minioPassword)
	if r := c.Run("drive", "get", "other"); r.Code == 0 {
		t.Errorf("a refused import has left a drive: %v", r)
	}

	b.put(t, "file", "data")
	var result struct {
		Files    int
		Warnings []string
	}
	noError(t, json.Unmarshal([]byte(c.Do("drive", "import", "other", b.url("file"), "--json")), &result))
	if result.Files != 0 || !strings.Contains(strings.Join(result.Warnings, "\n"), "must be a folder") {
		t.Errorf("the import of an object's key: %+v", result)
	}

	b.put(t, "second", "data")
	b.put(t, "third", "data")
	c.Do("drive", "create", "limited")
	c.Do("drive", "set", "limited", "--max-bytes", "5")
	wantFailure(t, c.Run("drive", "import", "limited", b.url("")), "raise the quota")
	c.Do("drive", "set", "limited", "--max-bytes", "12")
	wantOutput(t, c.Run("drive", "import", "limited", b.url("")), "3 files")
	b.put(t, "fourth", "data")
	wantFailure(t, c.Run("drive", "refresh", "limited"), "raise the quota")
	c.Do("drive", "set", "limited", "--max-bytes", "16")
	wantOutput(t, c.Run("drive", "refresh", "limited"), "1 added")
	b.put(t, "fifth", "data")
	wantFailure(t, c.Run("drive", "refresh", "limited"), "raise the quota")
	c.Do("drive", "detach", "limited")
	if forks := stagingForks(t, c, "limited"); len(forks) > 0 {
		t.Errorf("a detach has left %q", forks)
	}
}

// atSecondPage runs action once, while the request for the second page of a listing waits.
func (p *s3Proxy) atSecondPage(action func()) {
	var once sync.Once
	p.intercept(func(r *http.Request) {
		if r.URL.Query().Has("key-marker") {
			once.Do(action)
		}
	})
}

// killAtSecondPage kills a command in the middle of its listing, as soon as condition holds.
func killAtSecondPage(t *testing.T, c *cluster.Cluster, proxy *s3Proxy, condition func() bool, args ...string) {
	reached, killed := make(chan struct{}), make(chan struct{})
	defer close(killed)
	proxy.atSecondPage(func() { close(reached); <-killed })
	killWhen(t, c, func() bool {
		select {
		case <-reached:
			return condition()
		default:
			return false
		}
	}, args...)
}

func importThroughFailures(t *testing.T, c *cluster.Cluster, b userBucket, proxy *s3Proxy) {
	const drive, objects = "failures", 1100 // S3 lists 1,000 keys at a time
	c.Do("drive", "import", "behind", b.url(""))
	for i := range objects {
		b.put(t, fmt.Sprintf("%d/%d", i%7, i), "data")
	}
	// The quota ends the import after its first batch.
	c.Do("drive", "create", drive)
	stopAtQuota(t, c, drive, "drive", "import", drive, b.url(""))
	hasFiles := func() bool { return !strings.Contains(c.Do("drive", "get", drive, "--json"), `"files":0,`) }
	killAtSecondPage(t, c, proxy, hasFiles, "drive", "import", drive, b.url(""))
	wantFailure(t, c.Run("drive", "fork", drive, "early"), "import")
	wantFailure(t, c.Run("drive", "refresh", drive), "has not finished")
	wantFailure(t, c.Run("drive", "import", drive, b.url("1")), "has not finished")

	proxy.atSecondPage(b.stop)
	wantFailure(t, c.Run("drive", "import", drive, b.url(""), "--timeout", "3s"), "repeat the command to continue")
	b.start()
	var resumed struct{ Files, Added int }
	noError(t, json.Unmarshal([]byte(c.Do("drive", "import", drive, b.url(""), "--json")), &resumed))
	if resumed.Files != objects || resumed.Added == objects {
		t.Errorf("the continued import: %+v", resumed)
	}

	mirror := c.Mount(drive, drive)
	b.put(t, "0/new", "first")
	b.put(t, "last", "last")
	killAtSecondPage(t, c, proxy, hasFiles, "drive", "refresh", drive)
	proxy.atSecondPage(b.stop)
	wantFailure(t, c.Run("drive", "refresh", drive, "--timeout", "3s"), "completely or not at all")
	b.start()
	wantText(t, "files after failed refreshes", must(t, mirror, "sh", "-c", "find -type f | wc -l"), fmt.Sprintln(objects))

	proxy.atSecondPage(func() { b.stop(); b.start() })
	wantOutput(t, c.Run("drive", "refresh", drive), "2 added, 0 modified, 0 removed")
	wantText(t, "the new files", must(t, mirror, "cat", "0/new", "last"), "firstlast")
	refreshContinues(t, c, b, proxy, "behind", objects+2)
	if drives := c.Do("drive", "list"); strings.Contains(drives, "agentdrive-refresh") || strings.Contains(drives, "early") {
		t.Errorf("a refresh or a refused command has left a fork:\n%s", drives)
	}
}

// stopAtQuota runs a command with a quota that has room for 1,000 objects of four bytes.
func stopAtQuota(t *testing.T, c *cluster.Cluster, drive string, args ...string) {
	c.Do("drive", "set", drive, "--max-bytes", "4000")
	wantFailure(t, c.Run(args...), "raise the quota")
	c.Do("drive", "set", drive, "--max-bytes", "1M")
}

func stagingForks(t *testing.T, c *cluster.Cluster, mirror string) []string {
	t.Helper()
	return regexp.MustCompile(`agentdrive-refresh-\w+`).FindAllString(c.Do("drive", "get", mirror), -1)
}

// refreshContinues stops the refresh of an empty mirror part of the way, and then changes staged objects.
func refreshContinues(t *testing.T, c *cluster.Cluster, b userBucket, proxy *s3Proxy, drive string, objects int) {
	mirror := c.Mount(drive, drive)
	stopAtQuota(t, c, drive, "drive", "refresh", drive)
	wantTree(t, mirror, nil)
	wantFailure(t, c.Run("drive", "merge", stagingForks(t, c, drive)[0]), "refresh")

	b.remove(t, "0/0")
	b.put(t, "0/7", "replaced")
	b.put(t, "0/added", "added")
	proxy.atSecondPage(func() {
		if entries, err := os.ReadDir(mirror); err != nil || len(entries) > 0 {
			t.Errorf("during the refresh, the mirror has %v, %v", entries, err)
		}
	})
	var resumed struct{ Added, Modified, Removed, Stored int }
	noError(t, json.Unmarshal([]byte(c.Do("drive", "refresh", drive, "--json")), &resumed))
	const stagedFiles, changedSince = 999, 3 // the quota ends there, because 0/new has five bytes
	if resumed.Added != objects || resumed.Modified+resumed.Removed != 0 || resumed.Stored != objects-stagedFiles+changedSince {
		t.Errorf("the continued refresh: %+v", resumed)
	}
	wantText(t, "the changed files", must(t, mirror, "sh", "-ec", "test ! -e 0/0; cat 0/7 0/added 0/14"), "replacedaddeddata")
	wantOutput(t, c.Run("drive", "refresh", drive), "0 added, 0 modified, 0 removed")
}

// A staging fork is outdated if another fork has been merged since, as after two refreshes that started together.
func refreshAfterAnother(t *testing.T, c *cluster.Cluster, b userBucket) {
	const outdated, other = "agentdrive-refresh-outdated", "other-staging"
	ctx, cfg := t.Context(), catalogConfig(t, c)
	client, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	noError(t, err)
	defer client.Close()
	b.put(t, "kept", "data")
	c.Do("drive", "import", b.name, b.url(""))
	for _, fork := range []string{outdated, other} {
		c.Do("drive", "fork", b.name, fork)
		noError(t, client.BeginImport(ctx, fork, "s3://"+b.name, 1))
	}
	noError(t, client.PutObjects(ctx, other, []meta.ObjectChange{{Path: "deleted-since", Object: &meta.Object{Key: "deleted-since"}}}, 1))
	noError(t, client.FinishImport(ctx, other, false, 1))
	c.Do("drive", "merge", other)
	c.Do("drive", "delete", other)

	wantOutput(t, c.Run("drive", "refresh", b.name), "0 added, 0 modified, 1 removed")
	wantTree(t, c.Mount(b.name, b.name), map[string]string{"kept": "data"})
}
