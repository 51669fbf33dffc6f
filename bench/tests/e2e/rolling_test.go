package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

// releases are the commits of all releases, oldest first.
var releases = []string{"d18f4d7", "da1075a", "5fe0fb56", "7a75a471", "16c3437c", "1ec00e03"}

// buildRelease needs a clone with history. The binary stays in the user's cache.
func buildRelease(t *testing.T, commit string) string {
	cache, err := os.UserCacheDir()
	noError(t, err)
	cache = filepath.Join(cache, "agentdrive-releases", runtime.Version(), commit)
	kept := filepath.Join(cache, "agentdrive") // a cluster finds its processes by this name
	if _, err := os.Stat(kept); err == nil {
		return kept
	}
	noError(t, os.MkdirAll(cache, 0o755))
	dir, err := os.MkdirTemp(cache, "build")
	noError(t, err)
	defer os.RemoveAll(dir)
	need.Commit(t, commit)
	must(t, "../../..", "git", "archive", "-o", dir+"/source.tar", commit)
	must(t, dir, "tar", "-xf", "source.tar")
	// Optimizing takes a third of the compiler's time. Two packages need it, because their code that runs
	// after a fork must fit on a stack that cannot grow.
	const fast = "-dwarf=false -c=1"
	build := testnet.Installer("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w",
		"-gcflags=agentdrive/...=-N -l "+fast,
		"-gcflags=agentdrive/fuseclient/internal/fusemount="+fast, "-gcflags=agentdrive/fuseclient/kernel="+fast,
		"./cmd/agentdrive")
	const limit = 20 * time.Minute // the build cache may be empty
	if r := cluster.Exec(t.Context(), dir, limit, []string{"CGO_ENABLED=0"}, build...); r.Code != 0 {
		t.Fatal(r)
	}
	noError(t, os.Rename(dir+"/agentdrive", kept))
	return kept
}

// A released mount and a new one keep working while the servers are upgraded one
// by one. The upgrade can be undone until the last metadata server has it.
func TestRollingUpgrade(t *testing.T) {
	cluster.Need(t, "git")
	upgradeFrom(t, releases[len(releases)-1])
}

func upgradeFrom(t *testing.T, commit string) {
	released := buildRelease(t, commit)
	program := filepath.Join(t.TempDir(), "agentdrive")
	install := func(bin string) { must(t, "/", "cp", "--remove-destination", bin, program) }
	install(released)
	c := cluster.Start(t, cluster.Options{Bin: program, Nodes: 3, NoRespawn: true})
	c.Do("drive", "create", "demo")
	mounts := []string{c.Mount("demo", "released")}
	subtree := startSubtreeReader(t, c, mounts[0])
	var volume *testVolume
	var volumeDaemon int
	if commit != releases[0] {
		volume = newVolume(t, c, "db", "64MiB")
		volumeDaemon = volume.attach(volume.dir).Pid
	}
	format := func() string { return read(t, c.Data+"/metaserver-1/FORMAT") }
	releasedFormat := format()
	install(binary)
	mounts = append(mounts, c.Mount("demo", "new"))
	status := c.Run("status").Stdout
	hasV3 := slices.Index(releases, commit) >= 2
	if !hasV3 && !regexp.MustCompile(`chunkserver-1 +up .* older `).MatchString(status) {
		t.Errorf("status does not show that a released chunk server reports no version:\n%s", status)
	}

	files := sampleFiles{}
	restartWith := func(bin, role string, id uint32) {
		t.Helper()
		restart := c.Kill(c.Server(role, id))
		install(bin)
		restart()
		install(binary)
		c.Do("status", "--wait")
		for i, dir := range mounts {
			name := fmt.Sprint("file-", len(files))
			files[name] = []byte(strings.Repeat(name, 20_000))
			write(t, filepath.Join(dir, name), string(files[name]))
			if read(t, filepath.Join(mounts[1-i], name)) != string(files[name]) {
				t.Fatalf("%s differs between the mounts", name)
			}
		}
		subtree.step()
	}
	restartWith(binary, cluster.Meta, 1)
	restartWith(binary, cluster.Meta, 2)
	restartWith(released, cluster.Meta, 1)
	restartWith(binary, cluster.Meta, 1)
	if format() != releasedFormat {
		t.Fatalf("format %q while a released server is a member", format())
	}
	restartWith(binary, cluster.Meta, 3)
	c.Eventually("new directory format", func() bool { return format() == currentFormat })
	for id := uint32(1); id <= 3; id++ {
		restartWith(binary, cluster.Chunk, id)
	}
	c.WaitFor("healthy")
	c.Eventually("the switch to slices", func() bool { return hasV3 || logged(c, "confined to byte ranges") })
	subtree.step()
	time.Sleep(6 * time.Second) // sessions renew their grants every 5 s
	subtree.step()
	snapshotReleasedMount(t, c, mounts[0])
	rollBackUnderReleasedMount(t, c, mounts[0], slices.Index(releases, commit) >= slices.Index(releases, "7a75a471"))
	files.verify(t, c)
	if commit == releases[0] {
		wantFailure(t, c.Run("reload"), "cannot reload "+mounts[0]+": its daemon is too old to be reloaded")
	}
	for _, dir := range append(mounts, subtree.dir) {
		c.Do("umount", dir)
	}

	if volume != nil {
		upgradeVolume(volume, volumeDaemon, hasV3, func() { install(released) })
	}

	restart := c.Kill(c.Server(cluster.Meta, 1))
	install(released)
	restart()
	if releasedFormat == currentFormat { // no cluster version has been added since the release
		c.WaitFor("healthy")
		return
	}
	c.Eventually("refusal of the upgraded directory", func() bool {
		log, _ := os.ReadFile(c.Root + "/metaserver-1-again.log")
		return strings.Contains(string(log), "upgrade this program")
	})
}

// upgradeVolume reloads a released daemon. One without write logs must not come back while a log
// may be open. It can attach the volume again after a crash.
func upgradeVolume(v *testVolume, daemon int, hasWriteLog bool, downgrade func()) {
	c := v.c
	v.store("before", "released")
	releasedKeeper := keeperOf(c, daemon)
	group, err := syscall.Getpgid(daemon)
	noError(v.t, err)
	c.Do("reload")
	c.Eventually("a keeper of the new program", func() bool {
		v.store("busy", "x")
		return hasWriteLog || !procfs.Runs(releasedKeeper)
	})
	v.store("busy", "x")
	downgrade()
	if r := c.Run("reload"); (r.Code == 0) != hasWriteLog {
		v.t.Errorf("reloading the released daemon: %v", r)
	}
	last := v.crashAfterFlush(group)
	v.attach(v.dir)
	v.expect("before", "released")
	v.expect("last", last)
	v.do("detach")
}

// logged reports whether a restarted metadata server has logged text.
func logged(c *cluster.Cluster, text string) bool {
	logs, _ := filepath.Glob(c.Root + "/metaserver-*-again.log")
	return slices.ContainsFunc(logs, func(name string) bool {
		log, _ := os.ReadFile(name)
		return strings.Contains(string(log), text)
	})
}

// subtreeReader is a released mount of /sub, whose files share blocks with others.
type subtreeReader struct {
	t          *testing.T
	c          *cluster.Cluster
	dir, whole string
	large      []byte
	steps      int
}

func startSubtreeReader(t *testing.T, c *cluster.Cluster, whole string) *subtreeReader {
	r := &subtreeReader{t: t, c: c, whole: whole, large: make([]byte, 64<<20)}
	rand.Read(r.large)
	write(t, whole+"/sub/large", string(r.large))
	write(t, c.Root+"/sub.token", c.Do("token", "create", "demo", "--path", "/sub"))
	r.dir = c.Mount("demo", "subtree", "--token-file", c.Root+"/sub.token")
	r.step()
	return r
}

// step reads new small files, writes some, and reads a block of the large file whose
// proof the mount has had since the first step.
func (r *subtreeReader) step() {
	r.t.Helper()
	r.steps++
	for _, from := range []struct{ writer, reader string }{{r.whole + "/sub", r.dir}, {r.dir, r.whole + "/sub"}} {
		files := map[string]string{}
		for range 5 {
			name := rand.Text()
			files[name] = strings.Repeat(name, 1000)
			write(r.t, filepath.Join(from.writer, name), files[name])
			write(r.t, filepath.Join(r.whole, "outside-"+name), strings.Repeat("secret", 1000))
		}
		r.c.Do("sync", r.whole)
		r.c.Do("sync", r.dir)
		for name, want := range files {
			if read(r.t, filepath.Join(from.reader, name)) != want {
				r.t.Fatalf("%s differs in %s", name, from.reader)
			}
		}
	}
	f, err := os.OpenFile(r.dir+"/large", os.O_RDONLY|syscall.O_DIRECT, 0)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	got, at := make([]byte, 4096), r.steps<<22
	if _, err := f.ReadAt(got, int64(at)); err != nil || !bytes.Equal(got, r.large[at:][:len(got)]) {
		r.t.Fatalf("the large file at offset %d: wrong data or %v", at, err)
	}
}

// snapshotReleasedMount checks that a released daemon flushes for a snapshot, and follows a merge and a rollback.
func snapshotReleasedMount(t *testing.T, c *cluster.Cluster, dir string) {
	write(t, dir+"/unsynced", "old")
	c.Do("drive", "snapshot", "demo", "s")
	c.Do("drive", "fork", "demo@s", "fork")
	fork, text := c.Mount("fork", "fork"), strings.Repeat("new", 100_000)
	write(t, fork+"/unsynced", text)
	c.Do("umount", fork)
	c.Do("drive", "merge", "fork")
	if read(t, dir+"/unsynced") != text {
		t.Error("the released mount does not show the merge")
	}
	c.Do("drive", "rollback", "demo@s")
	wantText(t, "the released mount after a rollback", read(t, dir+"/unsynced"), "old")
}
