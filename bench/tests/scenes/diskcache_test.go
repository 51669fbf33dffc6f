package scenes

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
)

// metric returns the sum of a mount's samples with this name.
func (s *scene) metric(dir, name string) (sum float64) {
	s.Helper()
	var stats struct {
		Metrics []struct {
			Name  string
			Value float64
		}
	}
	s.check(json.Unmarshal([]byte(s.Do("stats", dir, "--json")), &stats))
	for _, m := range stats.Metrics {
		if m.Name == name {
			sum += m.Value
		}
	}
	return sum
}

// checkWarm warms files for a running mount, which must still see their later changes.
func checkWarm(s *scene) {
	text := strings.Repeat("warm", 1_500_000)
	for _, name := range []string{"changed", "truncated", "sub/deleted"} {
		s.check(write(s.a+"/work/data/"+name, text))
	}
	s.Do("sync", s.a)
	dir := s.Mount("demo", "warmed", "--path", "/work", "--cache-size", "64M")
	defer s.Do("umount", dir)
	for want, args := range map[string][]string{
		"on this host":       {"demo"},
		"raise --cache-size": {"demo", "--cache-size", "2M"},
		"does not exist":     {"demo:/missing", "--cache-size", "64M"},
	} {
		if r := s.Cluster.Run(append([]string{"warm"}, args...)...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
			s.Errorf("want %q: %v", want, r)
		}
	}
	s.Do("warm", "demo:/work/data", "--path", "/work", "--cache-size", "64M")
	s.check(shows(dir+"/data/changed", text))
	if missed := s.metric(dir, "agentdrive_client_disk_cache_miss_bytes_total"); missed != 0 {
		s.Errorf("%v bytes of a warmed file were fetched", missed)
	}
	s.check(write(s.a+"/work/data/changed", "cold"+text[4:]))
	kept := len(text) - 70_001 // so much of its last block that no compaction rewrites that block
	s.check(os.Truncate(s.a+"/work/data/truncated", int64(kept)))
	s.check(os.Remove(s.a + "/work/data/sub/deleted"))
	s.check(shows(dir+"/data/changed", "cold"+text[4:]))
	s.check(shows(dir+"/data/truncated", text[:kept]))
	if _, err := os.ReadFile(dir + "/data/sub/deleted"); !os.IsNotExist(err) {
		s.Errorf("reading a deleted file: %v", err)
	}
	s.Do("sync", s.a)
	if r := s.Cluster.Run("warm", "demo:/work/data/truncated", "--cache-size", "64M"); r.Code != 0 || !strings.Contains(r.Stderr, "may fetch them again") {
		s.Errorf("a file in part of a block: %v", r)
	}
}

func TestDiskCacheServesTheNextMount(t *testing.T) {
	s := play(t, 1)
	readCached := func(want string) (hit, missed float64) {
		dir := s.Mount("demo", "cached", "--path", "/work", "--cache-size", "16M")
		defer s.Do("umount", dir)
		s.check(shows(dir+"/f", want))
		return s.metric(dir, "agentdrive_client_disk_cache_hit_bytes_total"), s.metric(dir, "agentdrive_client_disk_cache_miss_bytes_total")
	}
	for _, word := range []string{"old ", "new "} {
		text := strings.Repeat(word, 300_000)
		s.check(write(s.a+"/work/f", text))
		s.Do("sync", s.a)
		if hit, missed := readCached(text); missed < float64(len(text)) {
			t.Errorf("first mount: %v bytes hit, %v missed", hit, missed)
		}
		if hit, missed := readCached(text); hit < float64(len(text)) || missed != 0 {
			t.Errorf("second mount: %v bytes hit, %v missed", hit, missed)
		}
	}
	checkWarm(s)
	if r := s.Cluster.Run("mount", "demo", t.TempDir(), "--cache-size", "1K"); r.Code == 0 || !strings.Contains(r.Stderr, "at least 1M") {
		t.Errorf("too small a cache: %v", r)
	}

	// A cache that cannot be opened does not stop a mount.
	s.check(os.RemoveAll(s.Data + "/cache"))
	s.check(write(s.Data+"/cache", "not a directory"))
	readCached(strings.Repeat("new ", 300_000))
}
