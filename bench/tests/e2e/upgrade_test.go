package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// eachFixture runs a test on each archive that scripts/record-release wrote.
func eachFixture(t *testing.T, test func(*testing.T, *fixture)) {
	cluster.Need(t, "xz", "getfattr", "curl", "runc", "git")
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	archives, err := filepath.Glob(testdata + "/release-*.tar.xz")
	if err != nil || len(archives) == 0 {
		t.Fatalf("no fixtures: %v", err)
	}
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			dir := t.TempDir()
			must(t, dir, "tar", "-xf", archive)
			test(t, &fixture{t: t, dir: dir, describe: testdata + "/describe-tree"})
		})
	}
}

// fixture is an unpacked archive of a release.
type fixture struct {
	t             *testing.T
	dir, describe string
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

// hasBackup is false for the first release, which also lacks volumes, erasure coding
// and most kinds of records.
func (f *fixture) hasBackup() bool { return f.has("backup") }

// hasForks is true from the third release on, which also has a volume's write log.
func (f *fixture) hasForks() bool { return f.has("forked.txt") }

// hasHistory is true from the fourth release on, which also has an updated fork and a mount's write log.
func (f *fixture) hasHistory() bool { return f.has("history.json") }

// hasImages is true from the sixth release on, which also has page checksums, a fork with a lifetime and an unfinished upload.
func (f *fixture) hasImages() bool { return f.has("images") }

// currentFormat is the content of a metadata directory's FORMAT once the cluster has the newest version.
var currentFormat = fmt.Sprintln(meta.MaxClusterVersion + 1)

func (f *fixture) has(name string) bool {
	_, err := os.Stat(f.path(name))
	return err == nil
}

// The data directory and the backup of each release give the same files and records.
func TestReleasedDataOpens(t *testing.T) {
	eachFixture(t, func(t *testing.T, f *fixture) {
		servers, _ := filepath.Glob(f.path("data/metaserver-*"))
		c := cluster.New(t, cluster.Options{Bin: binary, Nodes: len(servers), Platform: []string{}})
		if sums, _ := filepath.Glob(f.path("data/chunkserver-*/sums-*")); f.hasImages() && len(sums) == 0 {
			t.Error("the fixture has no page checksums")
		}
		if !datadir.Is(f.path("data")) || !datadir.Is(servers[0]) {
			t.Error("a copy or a build would not recognize the data directory")
		}
		must(t, f.dir, "mv", "data", c.Data)
		if f.hasBackup() {
			f.verifyRestore(c)
		}
		for _, author := range []string{"red", "blue"} { // the second start reads what the first one upgraded
			c.Do("up", "--detach", "--no-controlplane=false")
			if f.hasForks() {
				f.verifyWriteLog(c)
			}
			c.WaitFor("healthy")
			f.verify(c)
			if f.hasHistory() {
				must(t, f.dir, "cmp", "synced.txt", c.Mount("synced", "synced")+"/lines")
				f.verifyHistory(c, author)
			}
			write(t, c.Mount("by-api", "new")+"/file", strings.Repeat("new data", 10_000))
			c.Eventually("new directory format", func() bool { return read(t, c.Data+"/metaserver-1/FORMAT") == currentFormat })
			if f.hasImages() {
				f.verifyUploadEnds(c)
			}
			f.verifyFork(c)
			c.Do("fsck")
			c.Do("down")
		}
		wantText(t, "what git takes of the data directory", must(t, c.Root, "sh", "-c", "git init -q && git ls-files -o --exclude-standard data"), "")
	})
}

// verifyBackupContinues checks that a backup to the release's destination copies no block that is there.
// A compaction may have made a few new blocks since the restore.
func (f *fixture) verifyBackupContinues(c *cluster.Cluster) {
	stored := func() int {
		blocks, _ := filepath.Glob(f.path("backup/blocks/*/*"))
		return len(blocks)
	}
	format, before := 1, stored()
	if f.hasForks() && !f.hasHistory() { // only the third release encrypted a backup without being given a key
		format = 2
	}
	var backup struct {
		Format, Blocks int
		Copied         int `json:"copied_blocks"`
	}
	noError(f.t, json.Unmarshal([]byte(c.Do("backup", f.path("backup"), "--json")), &backup))
	if added := stored() - before; backup.Format != format || backup.Copied != added || added > backup.Blocks/2 {
		f.t.Errorf("a backup to the release's destination adds %d blocks: %+v", added, backup)
	}
}

// verifyRestore restores the backup into a new cluster, and compares that with original,
// on which no control plane has run since the backup.
func (f *fixture) verifyRestore(original *cluster.Cluster) {
	t := f.t
	original.Do("up", "--detach")
	want := apiRecords(t, original)
	delete(want, "volume/other/logged")                          // created after the backup
	if record, elected := want["controlplane/leader"]; elected { // a restore vacates the leadership, and keeps the term
		var leader struct{ Term uint64 }
		f.decode(record, &leader)
		want["controlplane/leader"] = fmt.Sprintf(`{"id":"","site":"","host":"","term":%d,"resigned":true}`, leader.Term)
	}
	original.Eventually("count of the erasure-coded blocks", func() bool {
		return regexp.MustCompile(`"erasure_bytes":[1-9]`).MatchString(original.Do("drive", "get", "cold", "--json"))
	})
	original.Do("down")
	for _, kind := range releasedKinds {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(want)), func(key string) bool { return strings.HasPrefix(key, kind+"/") }) {
			t.Errorf("the fixture has no record of kind %s", kind)
		}
	}

	c := cluster.New(t, cluster.Options{Bin: binary, Platform: []string{}})
	must(t, f.dir, "install", "-D", "-m", "600", original.Data+"/cluster.key", c.Data+"/cluster.key")
	c.Do("up", "--detach", "--no-controlplane")
	c.Do("restore", f.path("backup"), "--verify-only")
	c.Do("restore", f.path("backup"))
	c.Do("fsck")
	if got := apiRecords(t, c); !maps.Equal(got, want) {
		t.Errorf("restored records:\n%v\nwant:\n%v", got, want)
	}
	f.verifyBackupContinues(c)
	c.Do("backup", "prune", f.path("backup"), "--keep", "1")
	first := strings.Fields(must(t, f.path("backup"), "ls", "backups"))[0]
	c.Do("restore", f.path("backup"), "--backup", first, "--drive", "cold", "--to", "copy")
	wantText(t, "a restored drive", describeFiles(t, c.Mount("copy", "copy")), describeFiles(t, c.Mount("cold", "original")))
	c.Do("down")
	c.Do("up", "--detach", "--no-controlplane=false", "--egress-addresses", "203.0.113.10")
	f.verify(c)
	if f.hasHistory() {
		f.verifyHistory(c, "red")
	}
	if f.hasImages() {
		f.verifyLayeredImage(c)
	}
	c.Do("down")
}

// verifyLayeredImage runs a built image, whose shell is in its shared base.
func (f *fixture) verifyLayeredImage(c *cluster.Cluster) {
	if links, _ := filepath.Glob(f.path("images/blobs/*.base")); len(links) == 0 {
		f.t.Error("no image of the fixture shares its base")
	}
	must(f.t, f.dir, "cp", "-a", "images", c.Data)
	c.Do("sandbox", "create", "layered", "--image", "agent/web", "--memory", "128")
	wantText(f.t, "the image's own file", c.Do("sandbox", "exec", "layered", "read name </layer; echo $name"), "web\n")
	c.Do("sandbox", "delete", "layered")
}

// verifyUploadEnds repeats an upload that was killed. No partial file may remain.
func (f *fixture) verifyUploadEnds(c *cluster.Cluster) {
	c.Do("cp", f.path("upload.txt"), "uploaded:/")
	dir := c.Mount("uploaded", "uploaded")
	must(f.t, dir, "cmp", "upload.txt", f.path("upload.txt"))
	wantText(f.t, "the files after the upload", must(f.t, dir, "ls", "-A"), "upload.txt\n")
}

// verifyHistory checks that the log has all entries that the release listed, and undoes one author's
// changes. The release has undone green, and red must be undone before blue.
func (f *fixture) verifyHistory(c *cluster.Cluster, author string) {
	t := f.t
	var want, got struct{ Changes []any }
	f.decode(read(t, f.path("history.json")), &want)
	f.decode(c.Do("drive", "log", "authored", "--json"), &got)
	oldest := got.Changes[max(0, len(got.Changes)-len(want.Changes)):]
	for _, difference := range lostValues("log", want.Changes, oldest) {
		t.Error(difference)
	}
	c.Do("drive", "undo", "authored", "--by", author)
	must(t, f.dir, "diff", "-r", "expected/without-"+author, c.Mount("authored", "authored"))
	// What the fork has got from its parent by an update is not a change of its own.
	if diff := strings.TrimSpace(c.Do("drive", "diff", "updated")); !strings.HasSuffix(diff, "/own") || strings.Contains(diff, "\n") {
		t.Errorf("the changes of a fork since its update:\n%s", diff)
	}
}

// releasedKinds are the kinds of API records outside Kubernetes.
var releasedKinds = strings.Fields(`account agent agent-request apikey build connection custom-domain device drive
	egress-gateway execution function identity instance job job-feed model policy preview sandbox schedule
	schedule-execution task token-usage volume volume-template workspace`)

// apiRecords returns the stored values of all API records, by key.
func apiRecords(t *testing.T, c *cluster.Cluster) map[string]string {
	key, err := trust.Load(c.Data + "/cluster.key")
	if err != nil {
		t.Fatal(err)
	}
	client, err := metaclient.New(metaclient.Config{Servers: []string{c.Server(cluster.Meta, 1).Address}, Network: rpc.TCP{}, Key: key})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	records := map[string]string{}
	for call := new(meta.RecordsCall); ; {
		var page meta.RecordsReply
		if err := client.Leader(t.Context(), 0, meta.CallRecords, call, &page); err != nil {
			t.Fatal(err)
		}
		if len(page.Records) == 0 {
			return records
		}
		for _, r := range page.Records {
			records[r.Key], call.After = string(r.Value), r.Key
		}
	}
}

// verify compares a cluster with what the release saw.
func (f *fixture) verify(c *cluster.Cluster) {
	f.verifyTree(c.Mount("demo", "all"), "tree.txt")
	f.verifyTokensAndDrives(c)
	if !f.hasBackup() {
		return
	}
	f.verifyTree(c.Mount("cold", "cold"), "cold.txt")
	if f.hasForks() {
		f.verifyTree(c.Mount("forked", "forked"), "forked.txt")
		f.verifyTree(c.Mount("cold@recorded", "recorded"), "cold.txt")
	}
	volume := c.Root + "/m/disk"
	defer func() {
		if f.t.Failed() {
			c.Run("volume", "detach", "disk", "--force")
			c.Run("volume", "detach", "fresh", "--force")
		}
	}()
	c.Do("volume", "attach", "disk", volume)
	f.verifyTree(volume, "volume.txt")
	c.Do("volume", "detach", "disk")
	c.Do("volume", "create", "fresh", "--template", "seed")
	c.Do("volume", "attach", "fresh", volume)
	if read(f.t, volume+"/seeded") != must(f.t, f.dir, "seq", "5000") {
		f.t.Error("a volume made from the template has the wrong content")
	}
	c.Do("volume", "detach", "fresh")
	c.Do("volume", "delete", "fresh")

	var replies map[string]any
	f.decode(read(f.t, f.path("api.json")), &replies)
	for route, want := range replies {
		var got any
		f.decode(f.get("api.key", route), &got)
		for _, difference := range lostValues(route, want, got) {
			f.t.Error(difference)
		}
	}
	f.get("service-account.key", "drives")
}

// verifyWriteLog reads what a holder had flushed when the cluster was killed.
func (f *fixture) verifyWriteLog(c *cluster.Cluster) {
	var attached struct{ Device string }
	f.decode(c.Do("volume", "attach", "logged", "--workspace", "other", "--raw", "--steal", "--json"), &attached)
	defer c.Do("volume", "detach", "logged", "--workspace", "other")
	must(f.t, f.dir, "bash", "-c", `cmp -n 204800 -i 4096:0 "$0" <(printf %4096d {1..50})`, attached.Device)
}

// verifyFork reads a released drive through a fork, which it then empties.
func (f *fixture) verifyFork(c *cluster.Cluster) {
	c.Eventually("a fork", func() bool { return c.Run("drive", "fork", "demo", "fork").Code == 0 }) // once all groups are upgraded
	dir := c.Mount("fork", "fork")
	f.verifyTree(dir, "tree.txt")
	must(f.t, dir, "find", ".", "-mindepth", "1", "-delete")
	c.Do("umount", dir)
	c.Do("drive", "delete", "fork")
}

func (f *fixture) verifyTree(dir, listing string) {
	f.t.Helper()
	write(f.t, f.path("now.txt"), must(f.t, dir, f.describe, dir))
	must(f.t, f.dir, "diff", listing, "now.txt")
}

func (f *fixture) get(keyFile, route string) string {
	f.t.Helper()
	header := "Authorization: Bearer " + read(f.t, f.path(keyFile))
	return must(f.t, f.dir, "curl", "-sS", "--fail-with-body", "-H", header, "http://127.0.0.1:7400/v0/"+route)
}

func (f *fixture) decode(text string, into any) {
	f.t.Helper()
	if err := json.Unmarshal([]byte(text), into); err != nil {
		f.t.Fatalf("%v: %s", err, text)
	}
}

// restartedFields change when the control plane starts a sandbox or an agent again,
// which fails here because the fixture has no images.
var restartedFields = regexp.MustCompile(`^(sandboxes/box|agents/web|functions/tools)\.(status|state|events|lastUsedAt)$`)

// lostValues describes what the JSON value want has, and got lacks. Fields may be added.
func lostValues(path string, want, got any) (lost []string) {
	switch want := want.(type) {
	case map[string]any:
		fields, _ := got.(map[string]any)
		for name, value := range want {
			if field := path + "." + name; !restartedFields.MatchString(field) {
				lost = append(lost, lostValues(field, value, fields[name])...)
			}
		}
		return lost
	case []any:
		if list, _ := got.([]any); len(list) == len(want) {
			for i := range want {
				lost = append(lost, lostValues(fmt.Sprintf("%s[%d]", path, i), want[i], list[i])...)
			}
			return lost
		}
	default:
		if want == got {
			return nil
		}
	}
	return []string{fmt.Sprintf("%s is %v, was %v", path, got, want)}
}

func (f *fixture) verifyTokensAndDrives(c *cluster.Cluster) {
	t := f.t
	if got := read(t, c.Mount("demo", "token", "--token-file", f.path("valid.token"))+"/inline"); got != "inline\n" {
		t.Errorf("read %q with a released token", got)
	}
	if r := c.Run("mount", "demo", "m/revoked", "--token-file", f.path("revoked.token")); !strings.Contains(r.Stderr, "was revoked") {
		t.Errorf("mount with a revoked token: %v", r)
	}
	if got := c.Do("drive", "list", "--json"); !strings.Contains(got, "1073741824") {
		t.Errorf("the quota is gone: %s", got)
	}
	var want, got struct{ Metadata, Spec json.RawMessage }
	f.decode(read(t, f.path("api-drive.json")), &want)
	f.decode(f.get("api.key", "drives/by-api"), &got)
	if !bytes.Equal(got.Metadata, want.Metadata) || !bytes.Equal(got.Spec, want.Spec) {
		t.Errorf("API record %s, want %s", got, want)
	}
}

// reloadTooOld puts a stand-in for the first release's daemon, which knows no restart,
// in front of the only mount. A long test has the real one.
func reloadTooOld(t *testing.T, c *cluster.Cluster, dir string) {
	sockets, _ := filepath.Glob(c.Data + "/mounts/*.sock")
	if len(sockets) != 1 {
		t.Fatal("sockets:", sockets)
	}
	socket, daemon := sockets[0], c.Root+"/daemon.sock"
	noError(t, os.Rename(socket, daemon))
	old, err := ctl.Listen(socket, func(ctx context.Context, op string, args json.RawMessage) (any, error) {
		if op == "restart" {
			return nil, errs.E(op, errs.Unsupported, "", nil)
		}
		var reply json.RawMessage
		err := ctl.Call(ctx, daemon, op, args, &reply)
		return reply, err
	})
	noError(t, err)
	r := c.Run("reload")
	noError(t, errors.Join(old.Close(), os.Rename(daemon, socket)))
	wantFailure(t, r, "cannot reload "+dir+": its daemon is too old to be reloaded")
	wantFailure(t, r, "unmount it and mount it again")
}
