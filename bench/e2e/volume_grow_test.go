package e2e

import (
	"strings"
	"syscall"
	"testing"
)

// A filesystem that the user has made grows too, or the attach says why not.
func volumeOwnFilesystem(t *testing.T, v *testVolume) {
	format := func(script string) {
		must(t, "/", "sh", "-ec", `mkfs.ext4 -qF -b 4096 "$0" 16M;`+script, v.attach("--raw").Device)
		v.do("detach")
	}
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
	format("")
	attach("read-only", "--read-only")
	attach("")
	// The record now says that a filesystem fills the volume.
	format(`echo data | dd of="$0" bs=1M seek=40`)
	attach("has data behind it")
	// This one needs a manual repair. Only growing it offline shows that.
	format(`blkdiscard -f -o 16M "$0"; printf 'mkdir lost\nunlink lost\nssv state 3\n' | debugfs -w -f - "$0"`)
	r := v.run("attach", v.dir)
	if checked := strings.Contains(r.Stderr, "e2fsck"); checked == (r.Code == 0) || r.Stderr == "" {
		t.Errorf("a damaged filesystem: %v", r)
	}
}
