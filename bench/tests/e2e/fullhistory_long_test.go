//go:build long

package e2e

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// Overwrites make more versions than the disk can hold. The history gives way, and no write fails.
func TestFullDiskExpiresHistory(t *testing.T) {
	c, _ := upOnSmallDisk(t, "3G")
	c.Do("drive", "set", "demo", "--history", "7d")
	m := c.Mount("demo", "a")
	const files, rounds = 4, 36 // 3.4 GiB in three minutes
	data := make([]byte, 24<<20)
	rand.Read(data)
	pace := time.NewTicker(5 * time.Second / files) // a version of each file in each interval
	defer pace.Stop()
	for i := range files * rounds {
		<-pace.C
		name := fmt.Sprint(m, "/f", i%files)
		if err := errors.Join(os.WriteFile(name, data, 0o644), try("/", "sync", name)); err != nil {
			t.Fatalf("after %d MiB: %v\n%s", i*len(data)>>20, err, c.Do("drive", "get", "demo"))
		}
	}
	if got := c.Do("drive", "get", "demo"); !strings.Contains(got, "because a disk was nearly full") {
		t.Errorf("no warning in:\n%s", got)
	}
	c.Do("fsck")
}
