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
	if r := s.Cluster.Run("mount", "demo", t.TempDir(), "--cache-size", "1K"); r.Code == 0 || !strings.Contains(r.Stderr, "at least 1M") {
		t.Errorf("too small a cache: %v", r)
	}

	// A cache that cannot be opened does not stop a mount.
	s.check(os.RemoveAll(s.Data + "/cache"))
	s.check(write(s.Data+"/cache", "not a directory"))
	readCached(strings.Repeat("new ", 300_000))
}
