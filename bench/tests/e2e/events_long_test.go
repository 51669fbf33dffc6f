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
	fit(t, "setpriv")
	c := start(t, 3)
	writer, watched := c.Mount("demo", "writer"), c.MountApart("demo", "watched")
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

	t.Run("events recall no lease", func(t *testing.T) {
		recalls := func() float64 {
			metrics, err := mountd.Registry(c.Data+"/mounts").Stats(t.Context(), writer)
			noError(t, err)
			return metrics[slices.IndexFunc(metrics, func(m mountd.Metric) bool { return m.Name == "agentdrive_client_recalls_total" })].Value
		}
		create(t, "first")
		before := recalls()
		for i := range 20 {
			create(t, fmt.Sprint("file", i))
		}
		if after := recalls(); after != before {
			t.Errorf("the writer's recalls have grown from %v to %v", before, after)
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
