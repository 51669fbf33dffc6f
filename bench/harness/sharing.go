package harness

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"time"
)

// pollPause is how often a reader that is not in a tight loop looks for changes.
const pollPause = 10 * time.Millisecond

// sharing measures writers alone, and while another mount uses the same files.
func sharing(t *trial) {
	t.do(t.command("mkdir", "log", "save", "link", "churn"))
	sharedLog(t)
	save := func(dir string) func(int) error {
		return func(int) error {
			return cmp.Or(os.WriteFile(dir+"/tmp", page, 0o644), os.Rename(dir+"/tmp", dir+"/file"))
		}
	}
	t.do(func() error { return save(t.path("save"))(0) })
	t.beside("save by rename", save(t.path("save")), func(int) error {
		data, err := os.ReadFile(t.peer + "/save/file")
		if err == nil && len(data) != len(page) {
			err = fmt.Errorf("read %d bytes of a saved file, want %d", len(data), len(page))
		}
		return err
	})
	relink := func(i int) error {
		return cmp.Or(os.Symlink(fmt.Sprint(i), t.path("link/tmp")), os.Rename(t.path("link/tmp"), t.path("link/current")))
	}
	t.do(func() error { return relink(0) })
	t.beside("replace a symlink", relink, func(int) error {
		_, err := os.Readlink(t.peer + "/link/current")
		return err
	})
	sharedDirectory(t)
	removeFreshFiles(t)
}

// recordShared records a rate, and its ratio to the rate alone in the same trial.
func (t *trial) recordShared(name string, s, alone Sample) {
	t.record(ops(name), s)
	s.Value /= alone.Value
	t.record(Metric{Name: name + ", of the rate alone", Unit: "ratio"}, s)
}

// beside measures write alone, beside a reader that pauses, and beside one that does not.
func (t *trial) beside(name string, write, read func(int) error) {
	_, alone := t.concurrently(write)
	t.record(ops(name+", alone"), alone)
	for _, reader := range []struct {
		name  string
		pause time.Duration
	}{{"polled every 10 ms", pollPause}, {"polled without pause", 0}} {
		var reads latencies
		counts, s := t.concurrently(write, func(i int) error {
			time.Sleep(reader.pause)
			return reads.time(func() error { return read(i) })
		})
		t.percentile(name+", "+reader.name+": slowest read", 100, reads, s)
		s.Value *= float64(counts[0]) / float64(counts[0]+counts[1])
		t.recordShared(name+", "+reader.name, s, alone)
	}
}

func sharedLog(t *trial) {
	t.do(func() error {
		log, err := os.OpenFile(t.path("log/log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			return err
		}
		defer log.Close()
		follower, err := os.Open(t.peer + "/log/log")
		if err != nil {
			return err
		}
		defer follower.Close()
		buffer := make([]byte, 1<<20)
		t.beside("append 100 bytes", func(int) error {
			_, err := log.Write(page[:100])
			return err
		}, func(i int) error {
			var err error
			if i == 0 { // it follows from the end
				_, err = follower.Seek(0, io.SeekEnd)
			} else if _, err = follower.Read(buffer); errors.Is(err, io.EOF) {
				err = nil
			}
			return err
		})
		return t.err
	})
}

func sharedDirectory(t *trial) {
	const name = "create + rename + unlink"
	var calls [2]latencies
	churn := func(mount int, dir string) func(int) error {
		return func(i int) error {
			file := fmt.Sprint(dir, "/churn/", mount, "-", i)
			return calls[mount].time(func() error {
				return cmp.Or(os.WriteFile(file, nil, 0o644), os.Rename(file, file+".new"), os.Remove(file+".new"))
			})
		}
	}
	_, alone := t.concurrently(churn(0, t.dir))
	t.record(ops(name+", alone"), alone)
	counts, s := t.concurrently(churn(0, t.dir), churn(1, t.peer))
	t.percentile(name+", two mounts in one directory: slowest round", 100, append(calls[0], calls[1]...), s)
	s.Value *= float64(min(counts[0], counts[1])) / float64(counts[0]+counts[1])
	t.recordShared(name+", the slower of two mounts in one directory", s, alone)
}

func removeFreshFiles(t *trial) {
	remove := func(mount string) Sample {
		t.do(t.command("mkdir", "fresh"))
		t.do(t.repeat(t.cfg.Files, func(i int) error { return os.WriteFile(fmt.Sprint(t.path("fresh/"), "/", i), nil, 0o644) }))
		s := t.observe(t.command("rm", "-rf", mount+"/fresh"))
		s.Value = float64(t.cfg.Files) / s.Value
		return s
	}
	alone := remove(t.dir)
	t.record(ops("remove own new files"), alone)
	t.recordShared("remove another mount's new files", remove(t.peer), alone)
}
