//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/fsnotify/fsnotify"

	"agentdrive/bench/cluster"
	"agentdrive/fuseclient/mountd"
)

// TestEventsOnABadDay watches one mount while another writes: undisturbed, during an election, and while the first is cut off.
func TestEventsOnABadDay(t *testing.T) {
	cluster.Need(t, "setpriv")
	c := start(t, 3)
	writer := c.Mount("demo", "writer")
	noError(t, os.MkdirAll(writer+"/unseen/deep", 0o755))
	c.Do("sync", writer)
	watched := c.MountApart("demo", "watched")
	noError(t, os.Mkdir(writer+"/src", 0o755))
	w, err := fsnotify.NewBufferedWatcher(4096)
	noError(t, err)
	defer w.Close()
	noError(t, w.Add(watched+"/src"))
	await := func(t *testing.T, wanted ...fsnotify.Event) {
		for limit := time.After(2 * time.Minute); len(wanted) > 0; {
			select {
			case got := <-w.Events:
				wanted = slices.DeleteFunc(wanted, func(e fsnotify.Event) bool { return got.Has(e.Op) && filepath.Base(got.Name) == e.Name })
			case <-limit:
				t.Fatal("no events", wanted)
			}
		}
	}
	create := func(t *testing.T, name string) {
		write(t, writer+"/src/"+name, "old")
		await(t, fsnotify.Event{Name: name, Op: fsnotify.Write})
	}

	total := func(t *testing.T, dir, name string) (sum float64) {
		metrics, err := mountd.Registry(c.Data+"/mounts").Stats(t.Context(), dir)
		noError(t, err)
		if !slices.ContainsFunc(metrics, func(m mountd.Metric) bool { return m.Name == name }) {
			t.Fatal("no metric", name)
		}
		for _, m := range metrics {
			if m.Name == name {
				sum += m.Value
			}
		}
		return sum
	}

	t.Run("events recall no lease", func(t *testing.T) {
		recalls := func() float64 { return total(t, writer, "agentdrive_client_recalls_total") }
		create(t, "first")
		before := recalls()
		for i := range 20 {
			create(t, fmt.Sprint("file", i))
		}
		if after := recalls(); after != before {
			t.Errorf("the writer's recalls have grown from %v to %v", before, after)
		}
	})
	t.Run("a directory that the kernel has never seen costs no request", func(t *testing.T) {
		const files = 500
		before := total(t, watched, "agentdrive_fuse_requests_total")
		for i := range files {
			write(t, fmt.Sprint(writer, "/unseen/deep/", i), "new")
		}
		create(t, "after") // events keep their order
		if requests := total(t, watched, "agentdrive_fuse_requests_total") - before; requests > files/5 {
			t.Errorf("%v requests for %d unseen files and one watched file", requests, files)
		}
	})
	for name, disturb := range map[string]func() (end func()){
		"election": func() func() {
			c.Signal(c.Leader(), syscall.SIGKILL)
			return func() { c.WaitFor("healthy") }
		},
		"outage": func() func() {
			heal := c.Cut(pidOf(t, c, watched))
			c.Eventually("the mount to notice", func() bool {
				return slices.ContainsFunc(c.Status().Mounts, func(m cluster.Mount) bool { return m.Dir == watched && m.State == mountd.StateWaiting })
			})
			return heal
		},
	} {
		t.Run(name, func(t *testing.T) {
			rewritten, removed, created := name+"-rewritten", name+"-removed", name+"-created"
			create(t, rewritten)
			create(t, removed)
			end := disturb()
			must(t, writer+"/src", "sh", "-ec", `echo new | tee "$1" >"$2"; rm "$3"; sync "$1" "$2" .`, "sh", rewritten, created, removed)
			end()
			await(t, fsnotify.Event{Name: rewritten, Op: fsnotify.Write}, fsnotify.Event{Name: created, Op: fsnotify.Create},
				fsnotify.Event{Name: removed, Op: fsnotify.Remove})
		})
	}
}
