package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/fsnotify/fsnotify"
)

const (
	idleMounts = 16
	editPause  = 100 * time.Millisecond // so that an edit does not wait for the events of the previous edit
	eventLimit = time.Minute
)

// watch measures what inotify events cost a writer, and how soon they reach another mount.
func watch(t *trial) {
	t.countWriterWaits("alone")
	t.useMounts(1 + idleMounts)
	t.countWriterWaits(fmt.Sprint("beside ", idleMounts, " idle mounts"))
	t.do(t.dropMounts)
	t.useMounts(2)
	w := &watchTrial{trial: t}
	t.do(func() (err error) {
		w.watcher, err = fsnotify.NewBufferedWatcher(1024)
		return err
	})
	if t.err != nil {
		return
	}
	defer w.watcher.Close()
	t.do(func() error { return w.watcher.Add(t.mounts[1]) })
	t.do(w.catchUp)
	w.timeEvents("new file")
	t.do(t.repeat(w.edits(), func(i int) error { // as a dev server does
		_, err := os.ReadFile(filepath.Join(t.mounts[1], fmt.Sprint(i)))
		return err
	}))
	t.do(w.catchUp)
	w.timeEvents("rewritten file")
	t.countWriterWaits("beside a watched mount")
}

// countWriterWaits writes a tree of small files through the first mount, and records that mount's waits and recalls.
func (t *trial) countWriterWaits(situation string) {
	writer := *t
	writer.mounts = t.mounts[:1]
	var waitsBefore, recallsBefore, waits, recalls float64
	t.settle()
	t.do(func() (err error) {
		waitsBefore, recallsBefore, err = writer.readMountCounters()
		return err
	})
	s := t.observe(t.repeat(t.cfg.Files, func(i int) error {
		name, content := smallFile(i)
		path := filepath.Join(t.path(situation), name)
		return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644))
	}))
	t.do(t.target.flush)
	t.do(func() (err error) {
		waits, recalls, err = writer.readMountCounters()
		return err
	})
	row := "watch, writer " + situation
	t.record(seconds(row), s)
	t.record(Metric{Name: row + ": waits", Unit: "count", LowerIsBetter: true}, Sample{Value: waits - waitsBefore})
	t.record(Metric{Name: row + ": recalls", Unit: "count", LowerIsBetter: true}, Sample{Value: recalls - recallsBefore})
}

// watchTrial writes through the first mount, and watches the same directory in the second.
type watchTrial struct {
	*trial
	watcher *fsnotify.Watcher
	markers int
}

func (w *watchTrial) edits() int { return max(w.cfg.Files/40, 3) }

// catchUp returns when the events of all earlier changes have arrived.
func (w *watchTrial) catchUp() error {
	w.markers++
	name := fmt.Sprint("marker", w.markers)
	if err := errors.Join(w.target.flush(), os.Mkdir(w.path(name), 0o755)); err != nil {
		return err
	}
	return w.awaitEvent(name)
}

// timeEvents writes each file once, and records the time from its close to its first event.
func (w *watchTrial) timeEvents(kind string) {
	var times latencies
	s := w.observe(w.repeat(w.edits(), func(i int) error {
		time.Sleep(editPause)
		name := fmt.Sprint(i)
		if err := os.WriteFile(w.path(name), []byte(kind), 0o644); err != nil {
			return err
		}
		return times.time(func() error { return w.awaitEvent(name) })
	}))
	w.percentile("watch, "+kind+": close to event, p50", 50, times, s)
	w.percentile("watch, "+kind+": close to event, p99", 99, times, s)
}

func (w *watchTrial) awaitEvent(name string) error {
	for limit := time.After(eventLimit); ; {
		select {
		case event := <-w.watcher.Events:
			if filepath.Base(event.Name) == name {
				return nil
			}
		case err := <-w.watcher.Errors:
			return err
		case <-limit:
			return fmt.Errorf("no inotify event for %s after %v", w.path(name), eventLimit)
		case <-w.ctx.Done():
			return w.ctx.Err()
		}
	}
}
