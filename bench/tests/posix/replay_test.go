package posix

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// watchedPair returns a mount of a new drive, and a watcher that has had its first events from that mount.
func watchedPair(t *testing.T, script string) (writer string, w *watcher) {
	t.Parallel()
	p := needMount(t)
	drive := p.drive(t)
	writer = p.mount(t, drive)
	shell(t, writer, "", script+"; find . -exec sync {} +")
	w = newWatcher(t, p.mount(t, drive))
	w.eventsSoFar(writer)
	return writer, w
}

// wantCreateOrAttrib checks the event of a new entry that a program may have been using at the time of the replay.
func wantCreateOrAttrib(t *testing.T, got []string, dir, name string) {
	t.Helper()
	if !slices.Contains(got, dir+" ATTRIB "+name) {
		wantEvents(t, got, dir+" CREATE "+name)
	}
}

// delayReplay begins a script. The replay waits for a watch on the new directory, so a test reaches the later changes first.
const delayReplay = "mkdir -p unwatched/dir; "

func wantLink(t *testing.T, link, want string) {
	t.Helper()
	if got, err := os.Readlink(link); got != want {
		t.Errorf("%s leads to %q (%v), want %q", link, got, err, want)
	}
}

func TestReplayLeavesFilesInUse(t *testing.T) {
	writer, w := watchedPair(t, "mkdir src; echo old | tee src/replaced >src/again")
	shell(t, writer, "", delayReplay+`cd src; cp /bin/sleep .; rm again; echo new | tee open mapped linked draft again >listed
		ln linked link; mv draft replaced; sync *`)
	program := exec.Command(w.dir+"/src/sleep", "600")
	check(t, program.Start())
	defer program.Wait()
	defer program.Process.Kill()
	links := map[string]string{"sleep": fmt.Sprintf("/proc/%d/exe", program.Process.Pid)}
	for _, name := range []string{"open", "linked", "link", "replaced", "again"} {
		f, err := os.Open(w.dir + "/src/" + name)
		check(t, err)
		defer f.Close()
		links[name] = fmt.Sprint("/proc/self/fd/", f.Fd())
	}
	f, err := os.Open(w.dir + "/src/mapped")
	check(t, err)
	mapping, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	check(t, errors.Join(err, f.Close()))
	defer unix.Munmap(mapping)
	_, err = os.Stat(w.dir + "/src/listed")
	check(t, err)

	got := w.readUntil(func(e string) bool { return e == "src/replaced DELETE_SELF" })
	got = append(got, w.eventsBeforeOwnChange()...)
	for name, link := range links {
		wantLink(t, link, w.dir+"/src/"+name)
	}
	if maps, err := os.ReadFile("/proc/self/maps"); !strings.Contains(string(maps), w.dir+"/src/mapped\n") {
		t.Errorf("the mapping has lost its path (%v)", err)
	}
	for _, name := range []string{"sleep", "open", "mapped", "linked", "link", "again"} {
		wantCreateOrAttrib(t, got, "src", name)
	}
	wantEvents(t, got, "src CREATE listed", "src CLOSE_WRITE open", "src MOVED_FROM draft", "src/again DELETE_SELF")
}

func TestReplayLeavesDirectoriesInUse(t *testing.T) {
	writer, w := watchedPair(t, "mkdir src")
	shell(t, writer, "", delayReplay+"cd src; mkdir -p work/sub above/sub listed; touch above/sub/file; mkdir last; sync last")
	program := exec.Command("sleep", "600")
	program.Dir = w.dir + "/src/work/sub"
	check(t, program.Start())
	defer program.Wait()
	defer program.Process.Kill()
	f, err := os.Open(w.dir + "/src/above/sub/file")
	check(t, err)
	defer f.Close()
	_, err = os.Stat(w.dir + "/src/listed")
	check(t, err)

	stop, stopped := make(chan bool, 1), make(chan bool)
	go func() {
		defer close(stopped)
		for len(stop) == 0 && !t.Failed() {
			wantLink(t, fmt.Sprintf("/proc/%d/cwd", program.Process.Pid), program.Dir)
			wantLink(t, fmt.Sprint("/proc/self/fd/", f.Fd()), f.Name())
		}
	}()
	got := w.readUntil(func(e string) bool { return e == "src CREATE last/" })
	stop <- true
	<-stopped
	wantCreateOrAttrib(t, got, "src", "work/")
	wantCreateOrAttrib(t, got, "src", "above/")
	wantEvents(t, got, "src CREATE listed/")
}

// A removed file that is still open does not keep its name in use.
func TestReplayAfterRemovalOfAnOpenFile(t *testing.T) {
	writer, w := watchedPair(t, "touch here there rotated")
	for _, name := range []string{"here", "there", "rotated"} {
		f, err := os.Open(w.dir + "/" + name)
		check(t, err)
		defer f.Close()
	}
	check(t, os.Remove(w.dir+"/here"))
	got := w.eventsOf(writer, "rm there; mv rotated old; touch here there rotated")
	wantEvents(t, got, ". DELETE there", ". MOVED_TO old from rotated", ". CREATE here", ". CREATE there", ". CREATE rotated")
}

func TestReplayRaisesOneCloseAfterTheData(t *testing.T) {
	writer, w := watchedPair(t, "touch watched opened")
	f, err := os.Open(w.dir + "/opened")
	check(t, err)
	defer f.Close()
	for name, script := range map[string]string{
		"empty": ": >empty", "small": "echo text >small", "medium": "head -c 2M /dev/urandom >medium", "large": "head -c 10M /dev/urandom >large",
		"watched": "for i in 1 2 3; do echo $i; sync watched; sleep 0.1; done >watched",
		"opened":  "for i in 1 2 3; do echo $i; sync opened; sleep 0.1; done >opened",
	} {
		shell(t, writer, "", script)
		closed := ". CLOSE_WRITE " + name
		got := w.readUntil(func(e string) bool { return e == closed })
		got = append(got, w.eventsOf(writer, "sync "+name)...)
		rest := got[slices.Index(got, closed)+1:]
		if slices.Contains(rest, closed) || slices.Contains(rest, ". MODIFY "+name) {
			t.Errorf("%s was reported as closed too early: %q", name, got)
		}
		if i := slices.Index(got, name+" CLOSE_WRITE"); slices.Contains(got[i+1:], name+" CLOSE_WRITE") {
			t.Errorf("the watch on %s got several closes: %q", name, got)
		}
	}
}

// eventsBefore returns the events that come before the given one.
func (w *watcher) eventsBefore(event string) []string {
	w.t.Helper()
	events := w.readUntil(func(e string) bool { return e == event })
	return events[:slices.Index(events, event)]
}

// eventsBeforeOwnChange waits for events as watchman does.
func (w *watcher) eventsBeforeOwnChange() []string {
	w.t.Helper()
	w.marks++
	name := fmt.Sprint("cookie", w.marks)
	check(w.t, os.WriteFile(w.dir+"/"+name, nil, 0o644))
	return w.eventsBefore(". CREATE " + name)
}

func TestReplayPrecedesTheWatchersOwnChange(t *testing.T) {
	writer, w := watchedPair(t, "mkdir src")
	own := w.dir + "/own"
	for i, c := range []struct {
		event  string
		change func() error
	}{
		{". CREATE own", func() error { return os.WriteFile(own, nil, 0o644) }},
		{". MODIFY own", func() error { return os.WriteFile(own, []byte("text"), 0o644) }},
		{". CREATE own-link", func() error { return os.Link(own, own+"-link") }},
		{". CREATE own-symlink", func() error { return os.Symlink(own, own+"-symlink") }},
		{". MOVED_FROM own", func() error { return unix.Rename(own, w.dir+"/src/own") }},
		{"src DELETE own", func() error { return unix.Unlink(w.dir + "/src/own") }},
		{". CREATE own/", func() error { return os.Mkdir(own, 0o755) }},
		{". DELETE own/", func() error { return unix.Rmdir(own) }},
	} {
		var want []string
		for j := range 20 { // more than the writer publishes at their close
			for _, dir := range []string{".", "src"} {
				name := fmt.Sprint(i, "-", j)
				check(t, os.WriteFile(writer+"/"+dir+"/"+name, make([]byte, 8<<10), 0o644))
				want = append(want, dir+" CREATE "+name, dir+" MODIFY "+name)
			}
		}
		check(t, c.change())
		got := w.eventsBefore(c.event)
		if want = slices.DeleteFunc(want, func(e string) bool { return slices.Contains(got, e) }); len(want) > 0 {
			t.Errorf("%q has overtaken %q", c.event, want)
		}
	}
}

func TestReplayLeavesNestedMounts(t *testing.T) {
	for name, scripts := range map[string][]string{
		"renamed and back": {"touch d/n", "mv d d2", "mv d2 d", "mv d d2", "mv d2 d"},
		"new ancestor":     {"mv d x/d", "mv x y", "mv y/d d; rmdir y"},
		"removed":          {"rm -r d", "mkdir -p d/point"},
		"replaced":         {"rmdir d/point; mv -T x d"},
	} {
		t.Run(name, func(t *testing.T) {
			writer, w := watchedPair(t, "mkdir -p d/point x")
			point := w.dir + "/d/point"
			check(t, unix.Mount("none", point, "tmpfs", 0, ""))
			defer unix.Unmount(point, unix.MNT_DETACH)
			f, err := os.Create(point + "/file")
			check(t, err)
			defer f.Close()
			for _, script := range scripts {
				w.eventsOf(writer, script)
				shell(t, w.dir, "", "ls -d d2 x y || true; ls -lR || true") // as a watcher looks at the names in its events
				if path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", f.Fd())); !strings.HasPrefix(path, w.dir) {
					t.Fatalf("after %q the mounted file is at %q (%v)", script, path, err)
				}
			}
			shell(t, w.dir, "", "test -f d/point/file")
		})
	}
}

func TestReplayAnnouncesADirectoryAfterItsUse(t *testing.T) {
	writer, w := watchedPair(t, "mkdir src")
	shell(t, writer, "", delayReplay+"mkdir src/work; sync src")
	dir, err := os.Open(w.dir + "/src/work")
	check(t, err)
	got := w.eventsSoFar(writer)
	check(t, dir.Close())
	if created := "src CREATE work/"; !slices.Contains(got, created) {
		w.eventsBefore(created)
	}
}
