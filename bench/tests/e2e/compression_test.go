package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// chunkSpace returns the space of the only chunk server.
func chunkSpace(t *testing.T, c *cluster.Cluster) (live, saved int) {
	var status struct {
		Servers []struct {
			Role  string
			Space struct{ Live, Saved int }
		}
	}
	noError(t, json.Unmarshal([]byte(c.Run("status", "--json").Stdout), &status))
	for _, s := range status.Servers {
		if s.Role == cluster.Chunk {
			live, saved = s.Space.Live, s.Space.Saved
		}
	}
	return live, saved
}

func TestCompressionLeavesVolumesOut(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	c.Do("cluster", "set", "--compress-after", "none")
	wantOutput(t, c.Run("status", "--wait", "--json"), `"compress_after_seconds":0`)
	text := strings.Repeat("a line of text\n", 400_000)
	v := newVolume(t, c, "disk", "64M")
	v.attach(v.dir)
	write(t, v.dir+"/text", text)
	v.do("detach")
	c.Do("drive", "create", "demo")
	dir := c.Mount("demo", "writer")
	write(t, dir+"/text", text)
	c.Do("umount", dir)

	c.Do("cluster", "set", "--compress-after", "1s")
	c.Eventually("compression of the file", func() bool {
		_, saved := chunkSpace(t, c)
		return saved > len(text)*9/10
	})
	c.Do("cluster", "set", "--compress-after", "none")
	c.Do("down")
	c.Up()
	c.WaitFor("healthy")
	if live, saved := chunkSpace(t, c); live < len(text) || saved > len(text) || saved < len(text)*9/10 {
		t.Errorf("with %d bytes each in a volume and a drive, %d are stored and %d saved", len(text), live, saved)
	}
	if read(t, c.Mount("demo", "reader")+"/text") != text {
		t.Error("the file has changed")
	}
	c.Do("fsck")
}
