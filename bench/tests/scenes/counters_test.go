package scenes

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"
)

// counters are what `stats DIR --json` tells of a mount, as far as these tests
// want it.
type counters struct {
	Waits uint64 `json:"waits"` // replies of servers that a call of an application waited for
}

// mountStats asks a mount for its counters.
func mountStats(s *scene, dir string) (c counters) {
	s.Helper()
	out := s.Do("stats", dir, "--json")
	var keys map[string]json.RawMessage
	if err := json.Unmarshal([]byte(out), &keys); err != nil {
		s.Fatalf("stats: %v: %s", err, out)
	}
	if err := json.Unmarshal(keys["waits"], &c.Waits); err != nil {
		s.Fatalf("stats has no number of waits: %v: %s", err, out)
	}
	return c
}

// waits counts the replies that a step waits for.
func (s *scene) waited(dir, step string, do func() error) uint64 {
	s.Helper()
	before := mountStats(s, dir)
	s.mustAll(step, do)
	n := mountStats(s, dir).Waits - before.Waits
	s.Logf("%s waited for %d replies", step, n)
	return n
}

// Small-file work of one mount alone is local: this is asserted by counting,
// which no busy machine changes.
func TestWaits(t *testing.T) {
	s := play(t, 1, "tar", "git", "grep")
	_, tar := tarball(t, 1000)
	mountStats(s, s.a)
	if n := s.waited(s.a, "untar of 1,000 files", func() error { return command(s.a, "tar", "-xf", tar) }); n > 20 {
		t.Errorf("untar waited for %d replies, at most 20 are allowed", n)
	}
	for _, args := range [][]string{{"init", "-q"}, {"add", "."}, {"commit", "-q", "-m", "all"}} {
		s.mustAll("git "+args[0], func() error { return command(s.a+"/tree", append([]string{"git"}, args...)...) })
	}
	for _, w := range []struct {
		step string
		args []string
	}{{"git status", []string{"git", "status", "--porcelain"}}, {"grep -r", []string{"grep", "-rc", "line of file 999", "."}}} {
		run := func() error { // grep exits with 0: one file has the line
			_, err := output(s.a+"/tree", w.args...)
			return err
		}
		s.mustAll(w.step+", cold", run)
		if n := s.waited(s.a, w.step+", warm", run); n > 0 {
			t.Errorf("warm %s waited for %d replies", w.step, n)
		}
	}
}

// Work below a directory that two mounts have just fought over is as local as
// anywhere else.
func TestWaitsBelowAFight(t *testing.T) {
	s := play(t, 1)
	for i := range 10 {
		for _, dir := range []string{s.a, s.b} {
			s.must("a change in the root", func() error { return write(fmt.Sprintf("%s/f%d", dir, i), dir) })
		}
	}
	if n := s.waited(s.a, "200 files below", func() error {
		if err := os.MkdirAll(s.a+"/own/tree", 0o755); err != nil {
			return err
		}
		for i := range 200 {
			if err := write(fmt.Sprintf("%s/own/tree/%d", s.a, i), "text"); err != nil {
				return err
			}
		}
		return nil
	}); n > 20 {
		t.Errorf("200 files waited for %d replies, at most 20 are allowed", n)
	}
}

// untilIdle waits until the servers take directories for idle: when nobody has changed
// them for 2 s. Only time makes them so, and nothing tells of it.
func untilIdle() { time.Sleep(3 * time.Second) }

// A tree that another mount made is read, changed and removed without a reply
// for each file: listings and leases come in bulk.
func TestWaitsForAnothersTree(t *testing.T) {
	const files, dirs = 1000, 20
	s := play(t, 1, "tar", "cp", "rm")
	_, tar := tarball(t, files)
	s.mustAll("untar", func() error { return command(s.a, "tar", "-xf", tar) })
	s.must("fsync", func() error {
		d, err := os.Open(s.a + "/tree")
		if err != nil {
			return err
		}
		return errors.Join(d.Sync(), d.Close())
	})
	untilIdle()
	for _, w := range []struct {
		step string
		most uint64
		args []string
	}{
		{"a listing with attributes", 8 * dirs, []string{"ls", "-lR", "tree"}},
		{"a copy inside", 8 * dirs, []string{"cp", "-r", "tree", "copy"}},
		{"removal", 8 * dirs, []string{"rm", "-rf", "tree"}},
	} {
		if n := s.waited(s.b, w.step, func() error { _, err := output(s.b, w.args...); return err }); n > w.most {
			t.Errorf("%s waited for %d replies, at most %d are allowed", w.step, n, w.most)
		}
	}
}

// New files in a directory that another mount has made need no reply each: its names
// are listed, and what is not among them does not exist.
func TestWaitsInAnothersDirectory(t *testing.T) {
	s := play(t, 1)
	s.must("a directory with files", func() error {
		if err := os.Mkdir(s.a+"/d", 0o755); err != nil {
			return err
		}
		for i := range 100 {
			if err := write(fmt.Sprintf("%s/d/old%d", s.a, i), "text"); err != nil {
				return err
			}
		}
		return nil
	})
	untilIdle()
	if n := s.waited(s.b, "200 new files", func() error {
		for i := range 200 {
			if err := write(fmt.Sprintf("%s/d/new%d", s.b, i), "text"); err != nil {
				return err
			}
		}
		return nil
	}); n > 20 {
		t.Errorf("200 new files waited for %d replies, at most 20 are allowed", n)
	}
}
