package e2e

import (
	"strings"
	"syscall"
	"testing"
)

// A filesystem that the user has made grows too, or the attach says why not.
func volumeOwnFilesystem(t *testing.T, v *testVolume) {
	must(t, "/", "mkfs.ext4", "-qF", "-b", "4096", v.attach("--raw").Device, "16M")
	v.do("detach")
	attach := func(whyNot string, flags ...string) {
		t.Helper()
		r := v.run("attach", append(flags, v.dir)...)
		var fs syscall.Statfs_t
		check(t, syscall.Statfs(v.dir, &fs))
		grown := fs.Blocks*uint64(fs.Bsize) > 48<<20
		if r.Code != 0 || grown != (whyNot == "") || grown != (r.Stderr == "") || !strings.Contains(r.Stderr, whyNot) {
			t.Errorf("%d blocks after %v", fs.Blocks, r)
		}
		v.do("detach")
	}
	attach("read-only", "--read-only")
	attach("")
}
