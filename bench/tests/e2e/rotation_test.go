package e2e

import (
	"path/filepath"
	"testing"

	"agentdrive/bench/cluster"
)

func TestQuiescedMountsResumeAfterKeyRotation(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	mount := func(name string) (dir, tokenFile string) {
		tokenFile = filepath.Join(c.Root, name+".token")
		write(t, tokenFile, c.Do("token", "create", "demo"))
		return c.Mount("demo", name, "--token-file", tokenFile), tokenFile
	}
	renewed, tokenFile := mount("renewed")
	forgotten, _ := mount("forgotten")
	withKey := c.Mount("demo", "key")
	write(t, renewed+"/f", "kept")
	for _, dir := range []string{renewed, forgotten, withKey} {
		c.Do("quiesce", dir)
	}
	c.Do("cluster", "rotate-key")
	write(t, tokenFile, c.Do("token", "create", "demo"))
	c.Do("cluster", "rotate-key", "--finish")

	for _, dir := range []string{renewed, withKey} {
		c.Do("resume", dir)
		wantText(t, dir, read(t, dir+"/f"), "kept")
	}
	ended := c.Run("resume", forgotten)
	wantFailure(t, ended, "has been rotated")
	wantFailure(t, ended, "mount it again")
}
