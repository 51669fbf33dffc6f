package posix

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/testsize"
)

var eventNames = map[uint32]string{
	unix.IN_CREATE: "CREATE", unix.IN_DELETE: "DELETE", unix.IN_MODIFY: "MODIFY", unix.IN_ATTRIB: "ATTRIB",
	unix.IN_CLOSE_WRITE: "CLOSE_WRITE", unix.IN_MOVED_FROM: "MOVED_FROM", unix.IN_MOVED_TO: "MOVED_TO",
	unix.IN_DELETE_SELF: "DELETE_SELF", unix.IN_MOVE_SELF: "MOVE_SELF",
}

// watcher has inotify watches on a tree.
type watcher struct {
	t      *testing.T
	dir    string
	fd     int
	events *os.File
	labels map[uint32]string // the path at which each watch was added
	marks  int
}

func newWatcher(t *testing.T, dir string) *watcher {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	check(t, err)
	w := &watcher{t: t, dir: dir, fd: fd, events: os.NewFile(uintptr(fd), "inotify"), labels: map[uint32]string{}}
	t.Cleanup(func() { w.events.Close() })
	w.watchAll()
	return w
}

// watchAll adds a watch on each file and directory that has none, and returns all paths.
func (w *watcher) watchAll() (paths []string) {
	mask := uint32(unix.IN_DONT_FOLLOW)
	for bit := range eventNames {
		mask |= bit
	}
	check(w.t, fs.WalkDir(os.DirFS(w.dir), ".", func(path string, _ fs.DirEntry, err error) error {
		wd, addErr := unix.InotifyAddWatch(w.fd, filepath.Join(w.dir, path), mask)
		paths = append(paths, path)
		if w.labels[uint32(wd)] == "" {
			w.labels[uint32(wd)] = path
		}
		return errors.Join(err, addErr)
	}))
	return paths
}

// readUntil returns the events up to the first that is wanted, as "WATCH KIND NAME". The second event of a
// move also has the name of the first.
func (w *watcher) readUntil(wanted func(event string) bool) (events []string) {
	w.t.Helper()
	check(w.t, w.events.SetDeadline(time.Now().Add(time.Minute)))
	movedFrom := map[uint32]string{}
	for buffer := make([]byte, 64<<10); !slices.ContainsFunc(events, wanted); {
		n, err := w.events.Read(buffer)
		if err != nil {
			w.t.Fatalf("%v after the events %q", err, events)
		}
		for rest := buffer[:n]; len(rest) > 0; {
			field := func(i int) uint32 { return binary.NativeEndian.Uint32(rest[4*i:]) }
			wd, mask, cookie, end := field(0), field(1), field(2), unix.SizeofInotifyEvent+field(3)
			name := strings.TrimRight(string(rest[unix.SizeofInotifyEvent:end]), "\x00")
			rest = rest[end:]
			if mask&unix.IN_ISDIR != 0 {
				name += "/"
			}
			if mask&unix.IN_MOVED_FROM != 0 {
				movedFrom[cookie] = name
			} else if mask&unix.IN_MOVED_TO != 0 {
				name += " from " + movedFrom[cookie]
			}
			for bit, kind := range eventNames {
				if mask&bit != 0 {
					events = append(events, strings.TrimSpace(w.labels[wd]+" "+kind+" "+name))
				}
			}
		}
	}
	return events
}

// eventsOf runs a script in another mount of the tree, and returns the events in sorted order.
func (w *watcher) eventsOf(writer, script string) []string {
	w.t.Helper()
	shell(w.t, writer, "", script)
	return w.eventsSoFar(writer)
}

// eventsSoFar makes a change that marks the end of the events.
func (w *watcher) eventsSoFar(writer string) []string {
	w.t.Helper()
	w.marks++
	mark := fmt.Sprint("mark", w.marks)
	check(w.t, errors.Join(os.Mkdir(writer+"/"+mark, 0o755), os.Remove(writer+"/"+mark)))
	events := w.readUntil(func(e string) bool { return e == ". DELETE "+mark+"/" })
	events = slices.DeleteFunc(events, func(e string) bool { return strings.Contains(e, " mark") })
	slices.Sort(events)
	return events
}

func wantEvents(t *testing.T, got []string, want ...string) {
	t.Helper()
	for _, event := range want {
		if !slices.Contains(got, event) {
			t.Errorf("no event %q among %q", event, got)
		}
	}
}

// randomChange returns a command that may fail, on a tree with these paths.
func randomChange(rng *rand.Rand, paths []string) string {
	old := func() string { return paths[rng.IntN(len(paths))] }
	fresh := func() string {
		return filepath.Dir(old()+strings.Repeat("/x", rng.IntN(2))) + fmt.Sprint("/n", rng.IntN(1000))
	}
	a, b, name := old(), old(), fresh()
	ifFile := "test -f " + a + " -a ! -L " + a + " && "
	changes := []string{
		": >" + name, "echo text >" + name, "mkdir " + name, "mkdir " + name, "ln -s nowhere " + name,
		ifFile + "echo more >>" + a, ifFile + "echo other >" + a, ifFile + "truncate -s 3 " + a,
		ifFile + "echo new >" + a + ".tmp && mv " + a + ".tmp " + a, ifFile + "ln " + a + " " + name + " && rm " + name,
		"test ! -L " + a + " && chmod " + strconv.Itoa(744+rng.IntN(2)*11) + " " + a, "touch -h " + a,
		"mv -T " + a + " " + name, "mv -T " + a + " " + b, "rm -d " + a,
	}
	return "(" + changes[rng.IntN(len(changes))] + ") 2>/dev/null || true"
}

func TestInotifyAgreesWithLocalDisk(t *testing.T) {
	t.Parallel()
	p := needMount(t)
	drive := p.drive(t)
	writer, local := p.mount(t, drive), p.local(t)
	remote, reference := newWatcher(t, p.mount(t, drive)), newWatcher(t, local)
	rng := rand.New(rand.NewPCG(1, 2))
	for range testsize.Of(120, 1500) {
		remote.watchAll()
		script := randomChange(rng, reference.watchAll())
		// sync keeps the mark from overtaking buffered data.
		got, want := remote.eventsOf(writer, script+"; find . -type f -mmin -1 -exec sync {} +"), reference.eventsOf(local, script)
		got = slices.DeleteFunc(got, func(e string) bool { // a file's own watch gets this for a write that is replayed before the close
			file, isAttrib := strings.CutSuffix(e, " ATTRIB")
			return isAttrib && slices.Contains(want, file+" MODIFY") && !slices.Contains(want, e)
		})
		if got, want = slices.Compact(got), slices.Compact(want); !slices.Equal(got, want) {
			t.Errorf("%s\n got %q\nwant %q", script, got, want)
		}
	}
}

func TestInotify(t *testing.T) {
	t.Parallel()
	p := needMount(t)
	setUp := func(t *testing.T, flags ...string) (drive, writer string, w *watcher) {
		t.Parallel()
		drive = p.drive(t)
		writer = p.mount(t, drive)
		shell(t, writer, "", "mkdir -p src/lib secret; echo old | tee src/a src/b src/lib/c >secret/key; sync src/a src/b src/lib/c secret/key")
		dir := p.mount(t, drive, flags...)
		return drive, writer, newWatcher(t, dir)
	}
	t.Run("own changes are reported once", func(t *testing.T) {
		_, writer, w := setUp(t, "--inotify")
		shell(t, w.dir, "", "mkdir src/new; sync .")
		if got := w.eventsSoFar(writer); !slices.Equal(got, []string{"src CREATE new/"}) {
			t.Errorf("got %q", got)
		}
	})
	t.Run("a file that stays open", func(t *testing.T) {
		_, writer, w := setUp(t)
		f, err := os.Create(writer + "/src/upload")
		check(t, err)
		_, err = f.WriteString("part")
		check(t, errors.Join(err, f.Sync()))
		if got := w.eventsSoFar(writer); !slices.Equal(got, []string{"src CREATE upload", "src MODIFY upload"}) {
			t.Errorf("before the close: %q", got)
		}
		check(t, f.Close())
		w.readUntil(func(e string) bool { return e == "src CLOSE_WRITE upload" })
	})
	t.Run("read-only", func(t *testing.T) {
		_, writer, w := setUp(t, "--read-only")
		wantEvents(t, w.eventsOf(writer, "sed -i s/old/new/ src/a"), "src/a DELETE_SELF")
		if err := os.WriteFile(w.dir+"/src/b", nil, 0o644); !errors.Is(err, unix.EROFS) {
			t.Errorf("a write gives %v", err)
		}
	})
	t.Run("a subtree learns no name from outside", func(t *testing.T) {
		_, writer, w := setUp(t, "--path", "/src")
		got := w.eventsOf(writer+"/src", "mv ../secret/key in; mv b ../secret/out; touch ../secret/other")
		if want := []string{". MOVED_FROM b", ". MOVED_TO in from", "b MOVE_SELF"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
	t.Run("a write is reported under each hard link", func(t *testing.T) {
		_, writer, w := setUp(t, "--path", "/src")
		w.eventsOf(writer+"/src", "ln ../secret/key one; ln ../secret/key two; ln ../secret/key lib/three")
		got := w.eventsOf(writer+"/src", "echo new >>../secret/key; sync one; ln one later; mv two moved")
		wantEvents(t, got, ". MODIFY one", ". MODIFY two", "lib MODIFY three", ". CLOSE_WRITE one", "lib CLOSE_WRITE three")
		if slices.Contains(got, ". MODIFY later") || slices.Contains(got, ". MODIFY moved") {
			t.Errorf("the write is reported under a name that the file got afterwards: %q", got)
		}
	})
	t.Run("merge and rollback", func(t *testing.T) {
		drive, writer, w := setUp(t)
		p.must(t, "drive", "fork", drive, drive+"-fork")
		p.must(t, "drive", "snapshot", drive, "before")
		shell(t, p.mount(t, drive+"-fork"), "", "echo new >>src/a; rm src/b; sed -i s/old/new/ src/lib/c; mkdir src/routes")
		p.must(t, "drive", "merge", drive+"-fork")
		wantEvents(t, w.eventsSoFar(writer), "src/a MODIFY", "src DELETE b", "src/b DELETE_SELF", "src/lib CLOSE_WRITE c", "src CREATE routes/")
		w.watchAll()
		p.must(t, "drive", "rollback", drive, "--at", "before")
		wantEvents(t, w.eventsSoFar(writer), "src/a MODIFY", "src CREATE b", "src DELETE routes/")
	})
	t.Run("a merge that is too large to list", func(t *testing.T) {
		drive, writer, w := setUp(t)
		p.must(t, "drive", "fork", drive, drive+"-fork")
		shell(t, p.mount(t, drive+"-fork"), "", "echo new >>src/a; rm -r src/lib; ln src/b src/open; mkdir many; cd many; seq -f %0200.0f 1500 | xargs touch")
		open, err := os.OpenFile(writer+"/src/b", os.O_WRONLY, 0)
		check(t, err)
		defer open.Close()
		w.eventsSoFar(writer)
		p.must(t, "drive", "merge", drive+"-fork")
		got := w.readUntil(func(e string) bool { return e == "src/a CLOSE_WRITE" })
		wantEvents(t, got, ". CREATE many/", "src/lib DELETE c", "src DELETE lib/", "src/lib DELETE_SELF")
		if got = append(got, w.eventsSoFar(writer)...); !slices.Contains(got, "src MODIFY open") || slices.Contains(got, "src CLOSE_WRITE open") {
			t.Error("a file that is still open must be reported as written, and not as closed")
		}
		check(t, open.Close())
		w.readUntil(func(e string) bool { return e == "src CLOSE_WRITE open" })
	})
	t.Run("working directories and nested mounts survive", func(t *testing.T) {
		_, writer, w := setUp(t)
		for i := range 6 { // each time, the replay races with the first use of the new directories
			name := fmt.Sprint("new", i)
			check(t, errors.Join(os.Mkdir(writer+"/"+name, 0o755), os.Mkdir(writer+"/src/"+name, 0o755)))
			time.Sleep(time.Duration(i) * time.Millisecond)
			point := w.dir + "/src/" + name
			check(t, unix.Mount("none", point, "tmpfs", 0, ""))
			inside := exec.Command("sh", "-c", "read line; /bin/pwd -P")
			inside.Dir = w.dir + "/" + name
			input, err := inside.StdinPipe()
			var output strings.Builder
			inside.Stdout = &output
			check(t, errors.Join(err, inside.Start()))
			got := w.eventsSoFar(writer)
			wantCreateOrAttrib(t, got, ".", name+"/")
			wantCreateOrAttrib(t, got, "src", name+"/")

			check(t, os.Rename(writer+"/"+name, writer+"/src/lib/"+name))
			_, err = os.Stat(w.dir + "/src/lib/" + name)
			wantEvents(t, w.eventsSoFar(writer), fmt.Sprintf("src/lib MOVED_TO %s/ from %[1]s/", name))
			check(t, errors.Join(err, unix.Unmount(point, 0), input.Close(), inside.Wait()))
			if output.String() != w.dir+"/src/lib/"+name+"\n" {
				t.Errorf("the working directory is %q", &output)
			}
		}
	})
	t.Run("the replay does not fail the lookup of a moved directory", func(t *testing.T) {
		_, writer, w := setUp(t)
		check(t, os.Mkdir(writer+"/moved", 0o755))
		w.eventsSoFar(writer)
		places := []string{"/moved", "/src/lib/moved"}
		for i := range testsize.Of(1000, 3000) { // the pauses vary how the lookup meets the replay
			from, to := places[i%2], places[1-i%2]
			check(t, os.Rename(writer+from, writer+to))
			time.Sleep(time.Duration(i%40) * 50 * time.Microsecond)
			if _, err := os.Stat(w.dir + to); err != nil {
				t.Errorf("rename %d: %v", i, err)
			}
		}
		wantEvents(t, w.eventsSoFar(writer), "src/lib MOVED_TO moved/ from moved/", ". MOVED_TO moved/ from moved/")
	})
	t.Run("a file that something is mounted on", func(t *testing.T) {
		_, writer, w := setUp(t)
		check(t, unix.Mount("/dev/null", w.dir+"/src/a", "", unix.MS_BIND, ""))
		defer func() { check(t, unix.Unmount(w.dir+"/src/a", 0)) }()
		wantEvents(t, w.eventsOf(writer, "echo new >src/draft; mv src/draft src/a"), "src ATTRIB /")
		p.awaitOutput(t, w.dir+`/src/a" raise only IN_ATTRIB`, "status")
	})
	t.Run("a directory that has moved on", func(t *testing.T) {
		_, writer, w := setUp(t)
		w.eventsSoFar(writer)
		shell(t, writer, w.dir, `cd src; rm lib/c; mv lib old; mkdir lib; ls "$B/src/lib"`)
		w.readUntil(func(e string) bool { return e == "src/lib DELETE c" })
	})
}
