//go:build long

package e2e

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"github.com/minio/minio-go/v7/pkg/signer"

	"agentdrive/bench/cluster"
)

// pushCase is a bucket whose prefix "set" was imported, with a mounted fork.
type pushCase struct {
	t         *testing.T
	c         *cluster.Cluster
	b         userBucket
	proxy     *s3Proxy
	fork, dir string
}

func TestPush(t *testing.T) {
	cluster.Need(t)
	s3, proxy := startMinIO(t), startS3Proxy(t)
	c := start(t, 1)
	run := func(name string, versioned bool, test func(*pushCase)) {
		t.Run(name, func(t *testing.T) {
			defer proxy.intercept(nil)
			p := &pushCase{t: t, c: c, b: s3.newBucket(t, name, versioned), proxy: proxy, fork: name + "-try"}
			for key, content := range importedObjects() {
				p.b.put(t, "set/"+key, content)
			}
			c.Do("drive", "import", name, p.b.url("set"))
			c.Do("drive", "fork", name, p.fork)
			p.dir = c.Mount(p.fork, p.fork)
			test(p)
			if !versioned { // the mirror still has the files whose objects were replaced, which fsck would report
				c.Do("drive", "refresh", name)
			}
		})
	}
	for suffix, versioned := range map[string]bool{"-plain": false, "-versioned": true} {
		run("repeated"+suffix, versioned, pushRepeatedly)
		run("conflicts"+suffix, versioned, pushConflicts)
		run("failures"+suffix, versioned, pushThroughFailures)
	}
	run("renames", true, pushRenames)
	run("colleagues", true, pushBesideColleagues)
	run("recreated", true, pushAndRecreate)
	run("left-out", true, pushLeavesOutWhatColleagueWrites)
	run("killed", true, pushKilledBesideColleague)
	run("outdated", true, pushBetweenRefreshAndUpdate)
	run("elsewhere", false, refreshFromAnotherBucket)
	run("progress", true, pushShowsProgress)
	run("losses", false, pushLosesNothing)
	run("unsupported", true, pushUnsupported)
	run("settings", true, pushKeepsSettings)
	run("encrypted", true, pushWithKMS)
	run("restored", true, pushAfterRestore)
	run("careless", false, pushToCarelessStore)
	wantFailure(t, c.Run("drive", "push", "demo"), "has no bucket behind it")
	wantFailure(t, c.Run("drive", "push", "renames"), "push one of its forks")
	c.Do("drive", "fork", "renames-try", "grandchild")
	wantFailure(t, c.Run("drive", "push", "grandchild"), "push renames-try")
	c.Do("fsck")
}

func importedObjects() map[string]string {
	return map[string]string{"a": "first", "b": "second", "dir/c": "third", "empty": "", "folder/": ""}
}

func (p *pushCase) sh(script string) { p.t.Helper(); must(p.t, p.dir, "sh", "-ec", script) }

func (p *pushCase) run(flags ...string) cluster.Result {
	return p.c.Run(append([]string{"drive", "push", p.fork}, flags...)...)
}

// push wants success, and these lines before the summary.
func (p *pushCase) push(lines string, flags ...string) {
	p.t.Helper()
	r := p.run(flags...)
	if summary, ok := strings.CutPrefix(r.Stdout, lines); r.Code != 0 || !ok || strings.Count(summary, "\n") != 1 {
		p.t.Fatalf("want the lines %q: %v", lines, r)
	}
}

// fails wants a failure with text in its output.
func (p *pushCase) fails(text string, flags ...string) {
	p.t.Helper()
	if r := p.run(flags...); r.Code <= 0 || !strings.Contains(r.Stdout+r.Stderr, text) {
		p.t.Fatalf("want a failure with %q: %v", text, r)
	}
}

// wantObjects compares the whole bucket with the imported objects, apart from those that are changed or deleted.
func (p *pushCase) wantObjects(changed map[string]string, deleted ...string) {
	p.t.Helper()
	want, got := importedObjects(), map[string]string{}
	maps.Copy(want, changed)
	maps.DeleteFunc(want, func(key, _ string) bool { return slices.Contains(deleted, key) })
	for _, key := range p.b.keys(p.t) {
		got[strings.TrimPrefix(key, "set/")] = p.b.get(p.t, key)
	}
	if !maps.Equal(got, want) {
		p.t.Fatalf("the bucket has\n%.40q\nwant\n%.40q", got, want)
	}
}

func (p *pushCase) wantOnlyReads() {
	p.t.Helper()
	for _, request := range p.proxy.takeRequests() {
		if !strings.HasPrefix(request, "GET ") && !strings.HasPrefix(request, "HEAD ") {
			p.t.Errorf("the push has sent %s", request)
		}
	}
}

func (p *pushCase) refreshAndUpdate() {
	p.t.Helper()
	p.c.Do("drive", "refresh", p.b.name)
	p.c.Do("drive", "update", p.fork)
}

// once runs do before the first request that has this method, and text in its URL.
func (p *pushCase) once(method, text string, do func()) {
	var once sync.Once
	p.proxy.intercept(func(r *http.Request) {
		if r.Method == method && strings.Contains(r.URL.RequestURI(), text) {
			once.Do(do)
		}
	})
}

// twoParts is large enough for a multipart upload.
var twoParts = strings.Repeat("0123456789abcdef!", 1<<20)

func pushRepeatedly(p *pushCase) {
	const odd = "new/odd é+%20 &?#.json"
	p.push("")
	p.sh(`printf FIRST >a; printf full >empty; printf second >b; : >zero`)
	write(p.t, p.dir+"/"+odd, "{}")
	write(p.t, p.dir+"/large", twoParts)
	const lines = "M /a\nM /empty\nA /large\nA /" + odd + "\nA /zero\n"
	p.proxy.takeRequests()
	p.push(lines, "--dry-run")
	p.wantOnlyReads()
	p.push("A /"+odd+"\n", "--path", "/new")
	// What the fork writes during a push is left for the next push.
	p.once("HEAD", "/set/a", func() { write(p.t, p.dir+"/a", "later"); write(p.t, p.dir+"/large", twoParts+"more") })
	p.push("M /a\nM /empty\nA /large\nA /zero\n")
	want := map[string]string{"a": "FIRST", "empty": "full", "large": twoParts, odd: "{}", "zero": ""}
	p.wantObjects(want)
	if info, err := p.b.StatObject(p.t.Context(), p.b.name, "set/"+odd, minio.StatObjectOptions{}); err != nil || info.ContentType != "application/json" {
		p.t.Errorf("content type %q, %v", info.ContentType, err)
	}
	p.push("M /a\nM /large\n")
	want["a"], want["large"] = "later", twoParts+"more"
	p.proxy.takeRequests()
	p.push("")
	p.wantOnlyReads()

	p.b.put(p.t, "set/theirs", "x")
	p.refreshAndUpdate()
	p.b.put(p.t, "set/empty", "newer") // the fork's pushed version is its base now, so this is no conflict
	want["empty"] = "newer"
	p.push("")
	p.sh(`printf again >a; printf ours >theirs`)
	p.push("M /a\nM /theirs\n")
	want["a"], want["theirs"] = "again", "ours"
	p.wantObjects(want)
	if list := p.c.Do("drive", "snapshots", p.fork); strings.Count(list, "push-") != 1 {
		p.t.Errorf("want only the snapshot of the last push:\n%s", list)
	}
	if n := len(slices.Collect(p.b.ListObjectsIter(p.t.Context(), p.b.name, minio.ListObjectsOptions{Prefix: "set/.agentdrive", WithVersions: true}))); n > 0 {
		p.t.Errorf("%d versions of the probe remain", n)
	}
}

func pushConflicts(p *pushCase) {
	p.sh(`for f in a b new same harmless; do printf ours >$f; done; rm dir/c`)
	theirs := map[string]string{"a": "them", "new": "them", "same": "ours", "dir/c": "them"}
	for key, content := range theirs {
		p.b.put(p.t, "set/"+key, content)
	}
	p.b.remove(p.t, "set/b")
	p.proxy.takeRequests()
	p.fails(`conflict: /a (changed in the bucket and in the fork)
conflict: /b (deleted in the bucket, changed in the fork)
conflict: /dir/c (changed in the bucket, removed in the fork)
conflict: /new (added in the bucket and in the fork)
`, "--delete")
	p.wantOnlyReads()
	p.c.Do("drive", "refresh", p.b.name)
	wantFailure(p.t, p.c.Run("drive", "update", p.fork), "the merge has conflicts") // also if the base's objects are gone
	p.c.Do("drive", "update", p.fork, "--ours")
	p.push("M /a\nA /b\nkept: /dir/c (removed in the fork; --delete deletes the object)\nA /harmless\nM /new\n")

	// A program that keeps the metadata of an object while it changes the content.
	info, err := p.b.StatObject(p.t.Context(), p.b.name, "set/a", minio.StatObjectOptions{})
	noError(p.t, err)
	_, err = p.b.PutObject(p.t.Context(), p.b.name, "set/a", strings.NewReader("edit"), 4, minio.PutObjectOptions{UserMetadata: info.UserMetadata})
	noError(p.t, err)
	p.fails("conflict: /a ")

	// Changes between the comparison and the write.
	for _, race := range []struct{ name, content, method, url string }{
		{"b", "again", "PUT", "/set/b"}, {"small", "ours", "PUT", "/set/small"}, {"large", twoParts, "POST", "/set/large?uploadId"},
	} {
		write(p.t, p.dir+"/"+race.name, race.content)
		p.once(race.method, race.url, func() { p.b.put(p.t, "set/"+race.name, "raced") })
		p.fails("conflict: /"+race.name, "--path", race.name)
	}
	p.wantObjects(map[string]string{
		"a": "edit", "b": "raced", "small": "raced", "large": "raced", "new": "ours", "same": "ours", "harmless": "ours", "dir/c": "them",
	})
	for upload := range p.b.ListIncompleteUploads(p.t.Context(), p.b.name, "set/large", true) {
		p.t.Errorf("an upload was not aborted: %+v", upload)
	}
}

func pushBesideColleagues(p *pushCase) {
	p.sh(`printf mine >new; printf 1 >gone; rm b`)
	p.push("D /b\nA /gone\nA /new\n", "--delete")
	p.b.remove(p.t, "set/new")
	p.b.put(p.t, "set/b", "second")
	const notAgain = "not stored: /b (the last push deleted the object, and somebody has put it back)\n" +
		"not stored: /new (deleted in the bucket since the last push; to upload the file, write it again)\n"
	p.push(notAgain, "--delete")
	p.wantObjects(map[string]string{"gone": "1"})

	p.sh(`printf again >new; rm gone; ln -s a gone`)
	p.run()
	p.sh(`rm gone`)
	p.run("--delete", "--exclude", "/b")
	p.b.put(p.t, "set/x/1", "theirs")
	p.b.put(p.t, "set/y", "theirs")
	p.sh(`printf ours >x; mkdir y; printf ours >y/1`)
	p.fails("conflict: /x (a directory in the bucket, and a file in the fork)\nconflict: /y/1 (")
	p.wantObjects(map[string]string{"new": "again", "x/1": "theirs", "y": "theirs"})
}

// A colleague deletes a pushed file, and later creates it again with the same bytes.
func pushAndRecreate(p *pushCase) {
	p.sh(`printf mine >new`)
	p.push("A /new\n")
	p.refreshAndUpdate()
	p.b.remove(p.t, "set/new")
	p.refreshAndUpdate()
	p.sh(`test ! -e new`)
	p.b.put(p.t, "set/new", "mine")
	p.refreshAndUpdate()
	p.sh(`test "$(cat new)" = mine`)
	p.push("", "--delete")
	p.wantObjects(map[string]string{"new": "mine"})
}

// A colleague makes changes that the fork has left out of a push, and has since taken back.
func pushLeavesOutWhatColleagueWrites(p *pushCase) {
	p.sh(`printf 1 >dir/result; printf same >dir/new; printf same >a`)
	p.push("A /dir/result\n", "--path", "/dir/result")
	p.sh(`rm dir/new dir/result; printf first >a`)
	p.b.put(p.t, "set/dir/new", "same")
	p.b.put(p.t, "set/a", "same")
	p.refreshAndUpdate()
	p.push("D /dir/result\n", "--delete")
	p.wantObjects(map[string]string{"dir/new": "same", "a": "same"})
}

// A killed push has recorded its finished writes, and none of those that it had not begun.
func pushKilledBesideColleague(p *pushCase) {
	p.sh(`for f in sent sending unsent; do printf same >$f; sleep 0.02; done`)
	pid, killed := make(chan int, 1), make(chan int)
	p.once("PUT", "/set/sending", func() {
		pid := <-pid
		_ = syscall.Kill(pid, syscall.SIGKILL)
		killed <- pid
	})
	pid <- p.c.Spawn(p.fork, "drive", "push", p.fork, "--data", p.c.Data)
	p.c.Gone(<-killed)
	p.sh(`rm unsent`)
	p.b.put(p.t, "set/unsent", "same")
	p.b.remove(p.t, "set/sent")
	p.refreshAndUpdate()
	p.c.Do("drive", "push", p.fork, "--delete")
	p.wantObjects(map[string]string{"sending": "same", "unsent": "same"})
}

// The mirror has the first push, which later pushes have outdated.
func pushBetweenRefreshAndUpdate(p *pushCase) {
	p.sh(`printf 1 >a; printf 1 >b; printf 1 >new`)
	p.push("M /a\nM /b\nA /new\n")
	p.c.Do("drive", "refresh", p.b.name)
	p.sh(`printf first >a; printf 2 >b; rm new`)
	p.push("M /a\nM /b\nD /new\n", "--delete")
	p.push("")
	p.c.Do("drive", "update", p.fork)
	for range 2 {
		p.sh(`test "$(cat a b)" = first2; test ! -e new`)
		p.push("", "--delete")
		p.wantObjects(map[string]string{"b": "2"})
		p.refreshAndUpdate()
	}
}

func refreshFromAnotherBucket(p *pushCase) {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("list-type") {
			fmt.Fprint(w, "<ListBucketResult/>")
		} else {
			http.NotFound(w, r)
		}
	}))
	defer other.Close()
	wantFailure(p.t, p.c.Run("drive", "refresh", p.b.name, "--endpoint", other.URL), "does not serve the objects")
	p.sh(`test "$(cat a)" = first`)
}

// The upload waits until the push has printed its progress.
func pushShowsProgress(p *pushCase) {
	p.sh(`printf mine >new; printf mine >next`)
	shown, screen := make(chan struct{}), p.t.TempDir()+"/stderr"
	p.once("PUT", "/set/new", func() { <-shown })
	stderr, err := os.Create(screen)
	noError(p.t, err)
	defer stderr.Close()
	push := exec.CommandContext(p.t.Context(), binary, "drive", "push", p.fork, "--data", p.c.Data)
	push.Stderr = stderr
	noError(p.t, push.Start())
	func() {
		defer close(shown)
		p.c.Eventually("the push's progress", func() bool {
			return strings.Contains(read(p.t, screen), "pushed 0 of 2 changes, 0 B of 8 B, one by one (see --any-order)")
		})
	}()
	noError(p.t, push.Wait())
	p.wantObjects(map[string]string{"new": "mine", "next": "mine"})
}

func pushThroughFailures(p *pushCase) {
	want := map[string]string{"large": twoParts}
	for i := range 90 {
		want[fmt.Sprintf("out/%02d", i)] = fmt.Sprint("result ", i)
	}
	for name, content := range want {
		write(p.t, p.dir+"/"+name, content)
	}
	atUpload := func(n int32, do func()) { // later uploads wait for do
		var uploads atomic.Int32
		once := sync.OnceFunc(do)
		p.proxy.intercept(func(r *http.Request) {
			if r.Method == "PUT" && strings.Contains(r.URL.Path, "/set/out/") && uploads.Add(1) >= n {
				once()
			}
		})
	}
	pid, killed := make(chan int, 1), make(chan int)
	atUpload(40, func() {
		pid := <-pid
		_ = syscall.Kill(pid, syscall.SIGKILL)
		killed <- pid
	})
	pid <- p.c.Spawn(p.fork, "drive", "push", p.fork, "--data", p.c.Data)
	p.c.Gone(<-killed)
	want["out/00"] = "edited after the kill"
	write(p.t, p.dir+"/out/00", want["out/00"])

	atUpload(10, p.b.stop)
	p.fails("repeat the command")
	p.b.start()
	if r := p.run(); r.Code != 0 || strings.Count(r.Stdout, "A /out/") > 70 {
		p.t.Fatalf("want only the remaining files: %v", r)
	}
	p.wantObjects(want)

	// To a client that repeats a request after a lost reply, its own upload looks like this.
	want["twice"] = "same"
	write(p.t, p.dir+"/twice", "same")
	p.once("PUT", "/set/twice", func() { p.b.put(p.t, "set/twice", "same") })
	p.push("A /twice\n")
	p.wantObjects(want)
}

func pushRenames(p *pushCase) {
	p.c.Do("drive", "snapshot", p.fork, "start")
	p.sh(`mv a x; mv b a; mv x b; mv dir moved; rmdir folder; printf temporary >new`)
	const kept = " (removed in the fork; --delete deletes the object)\n"
	p.push("M /a\nM /b\nkept: /dir/c" + kept + "kept: /folder/" + kept + "A /moved/c\nA /new\n")
	want := map[string]string{"a": "second", "b": "first", "moved/c": "third", "new": "temporary"}
	p.wantObjects(want)

	// The fork no longer differs from its base in /new, and later pushes must still remember the object.
	p.sh(`rm new; printf other >other`)
	p.push("kept: /dir/c" + kept + "kept: /folder/" + kept + "kept: /new" + kept + "A /other\n")
	p.fails("exists in neither version", "--path", "/mistyped")
	p.push("D /new\n", "--delete", "--path", "/new")
	p.push("D /dir/c\nD /folder/\n", "--delete", "--dry-run")
	p.push("D /dir/c\nD /folder/\n", "--delete")
	want["other"] = "other"
	p.wantObjects(want, "dir/c", "folder/", "new")

	p.c.Do("drive", "rollback", p.fork, "--at", "start")
	p.fails("conflict: /dir/c (deleted in the bucket, and back in the fork", "--delete")
	p.sh(`printf third >dir/c`)
	p.push("M /a\nM /b\nA /dir/c\nD /moved/c\nD /other\n", "--delete")
	p.wantObjects(nil, "folder/")

	p.sh(`rm -r a dir; mkdir a; printf below >a/x; printf file >dir`)
	p.fails("refused: /a/x (the bucket would have a file and a directory of one name")
	// MinIO lists no keys below a key that has old versions.
	if r := p.run("--delete"); r.Code != 0 || !strings.HasPrefix(r.Stdout, "D /a\nA /a/x\nA /dir\nD /dir/c\n") || !strings.Contains(r.Stderr, `does not list the objects below "set/a"`) {
		p.t.Fatal(r)
	}
	p.wantObjects(map[string]string{"dir": "file"}, "a", "dir/c", "folder/")
	if got := p.b.get(p.t, "set/a/x"); got != "below" {
		p.t.Errorf("a/x has %q", got)
	}
}

// Without versions, the only copy of a renamed or partly written file is the object with its old name.
func pushLosesNothing(p *pushCase) {
	p.sh(`mv a a.old; printf new >a; printf ' line' >>b`)
	p.fails(`refused: /a (the bucket keeps no versions, and "/a.old" still reads from this object`, "--path", "/a")
	p.fails(`refused: /b (`)
	p.wantObjects(nil)
	p.sh(`for f in a.old b; do cat $f >copy; mv copy $f; done`)
	p.push("M /a\nA /a.old\nM /b\n")
	p.refreshAndUpdate()
	p.sh(`test "$(cat a a.old b)" = "newfirstsecond line"; rm dir/c`)
	p.fails("ignores the conditions of deletions", "--delete") // as MinIO does
	p.wantObjects(map[string]string{"a": "new", "a.old": "first", "b": "second line"})
}

func pushUnsupported(p *pushCase) {
	p.sh(`ln -sf a b; mkfifo pipe; mkdir -p deep/hollow; chmod 600 a; printf run >tool; chmod +x tool; ln dir/c hard`)
	write(p.t, p.dir+"/bad\xff", "")
	p.fails(`refused: "/bad\xff" (a key must be UTF-8)`)
	p.wantObjects(nil)
	p.push(`A /hard
A /tool
not stored: /a (S3 cannot hold modes, owners and extended attributes)
not stored: /b (S3 has no symbolic links)
not stored: /deep/hollow/ (S3 has no empty directories)
not stored: /pipe (S3 has no pipes, sockets or devices)
not stored: /tool (S3 holds the content, but not the permission to execute it)
`, "--delete", "--exclude", "bad*")
	p.wantObjects(map[string]string{"hard": "third", "tool": "run"})
}

func pushToCarelessStore(p *pushCase) {
	p.sh(`printf new >a`)
	write(p.t, p.dir+"/large", twoParts)
	for _, ignored := range [][2]string{{"PUT", "If-Match"}, {"PUT", "If-None-Match"}, {"POST", "If-Match"}, {"POST", "If-None-Match"}} {
		p.proxy.intercept(func(r *http.Request) {
			if r.Method != ignored[0] || r.Header.Get(ignored[1]) == "" {
				return
			}
			// The condition is signed, so the request needs a new signature, and a body without signed chunks.
			r.Header = http.Header{"X-Amz-Content-Sha256": {"UNSIGNED-PAYLOAD"}}
			if r.Method == "PUT" {
				_, _ = io.Copy(io.Discard, r.Body)
				r.Body, r.ContentLength = http.NoBody, 0
			}
			r.Header = signer.SignV4(*r, minioUser, minioPassword, "", "us-east-1").Header
		})
		p.fails("ignores the conditions of uploads")
		p.wantObjects(nil)
	}
	p.proxy.intercept(func(r *http.Request) {
		if r.Method != "GET" && r.Header.Get("If-Match")+r.Header.Get("If-None-Match") != "" {
			p.t.Errorf("%s %s has a condition", r.Method, r.URL)
		}
	})
	p.push("M /a\nA /large\n", "--risk-lost-updates", "--any-order")
	p.sh(`printf 1 >x; printf 2 >y`)
	p.once("PUT", "/set/x", func() { p.b.put(p.t, "set/y", "theirs") })
	p.fails("conflict: /y", "--risk-lost-updates")
	p.wantObjects(map[string]string{"a": "new", "large": twoParts, "x": "1", "y": "theirs"})
}

func pushKeepsSettings(p *pushCase) {
	ctx := p.t.Context()
	for _, name := range []string{"edited", "grown", "moved", "rewritten", "unpacked"} {
		_, err := p.b.PutObject(ctx, p.b.name, "set/"+name, strings.NewReader("\x1f\x8b"), 2, minio.PutObjectOptions{
			ServerSideEncryption: encrypt.NewSSE(), ContentType: "text/csv", ContentEncoding: "gzip", ContentDisposition: "attachment",
			UserMetadata: map[string]string{"Owner": "ann"}, UserTags: map[string]string{"class": "personal data"},
		})
		noError(p.t, err)
	}
	p.refreshAndUpdate()
	p.sh(`echo >>edited; truncate -s 17M grown; mv moved moved2; mv rewritten rewritten2; cat edited >rewritten2; echo text >t; mv t unpacked`)
	p.push("M /edited\nM /grown\nD /moved\nA /moved2\nD /rewritten\nA /rewritten2\nM /unpacked\n"+
		"not stored: /unpacked (Content-Encoding, because the file is not in the format gzip)\n", "--delete")
	for _, name := range []string{"edited", "grown", "moved2", "rewritten2", "unpacked"} {
		info, err := p.b.StatObject(ctx, p.b.name, "set/"+name, minio.StatObjectOptions{})
		noError(p.t, err)
		tags, err := p.b.GetObjectTagging(ctx, p.b.name, "set/"+name, minio.GetObjectTaggingOptions{})
		noError(p.t, err)
		got := fmt.Sprintln(info.Metadata.Get(encrypt.SseGenericHeader), info.ContentType, info.Metadata.Get("Content-Disposition"), info.UserMetadata["Owner"], tags.ToMap())
		wantText(p.t, name, got, "AES256 text/csv attachment ann map[class:personal data]\n")
		if (info.ContentEncoding == "gzip") == (name == "unpacked") {
			p.t.Errorf("%s has the encoding %q", name, info.ContentEncoding)
		}
	}
	p.sh(`mv edited copied; sed -i s/x/y/ copied`)
	if r := p.run("--dry-run"); !strings.Contains(r.Stderr, `"/edited" was encrypted, but uploads such as "/copied"`) || !strings.Contains(r.Stderr, `"/edited" had tags`) {
		p.t.Errorf("want warnings about the encryption and the tags: %v", r)
	}
	p.push("A /copied\nD /edited\n", "--delete")
	p.push("M /copied\n", "--sse", "AES256")
	p.push("", "--sse", "AES256")
	info, err := p.b.StatObject(ctx, p.b.name, "set/copied", minio.StatObjectOptions{})
	noError(p.t, err)
	wantText(p.t, "the encryption", info.Metadata.Get(encrypt.SseGenericHeader), "AES256")
}

// The requests are those that a policy for one prefix and for KMS allows. With KMS, an ETag is not the MD5.
func pushWithKMS(p *pushCase) {
	p.proxy.intercept(func(r *http.Request) {
		if r.Method == "PUT" && (r.Header.Get(encrypt.SseGenericHeader) != "aws:kms" || !strings.Contains(r.URL.Path, "/set/dir/")) {
			p.t.Errorf("the policy would deny PUT %s", r.URL)
		}
	})
	p.sh(`printf ours >dir/c`)
	p.push("M /dir/c\n", "--sse-kms-key-id", "test")
	p.sh(`printf again >dir/c`)
	p.push("M /dir/c\n")
	p.refreshAndUpdate()
	p.b.put(p.t, "set/dir/c", "theirs")
	p.push("")
	p.push("")
	p.wantObjects(map[string]string{"dir/c": "theirs"})
}

func pushAfterRestore(p *pushCase) {
	p.sh(`printf monday >result; printf monday >notes`)
	p.push("A /notes\nA /result\n")
	backup := p.t.TempDir()
	p.c.Do("backup", backup)
	p.sh(`printf tuesday >result`)
	p.push("M /result\n")
	p.t.Setenv("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:1")
	p.c = cluster.Start(p.t, cluster.Options{Bin: binary, Groups: 2})
	p.c.Do("restore", backup)
	p.dir = p.c.Mount(p.fork, p.fork)
	p.sh(`cat a >notes`)
	p.fails("conflict: /result")
	p.push("M /notes\n", "--exclude", "result")
	p.wantObjects(map[string]string{"result": "tuesday", "notes": "first"})
}
