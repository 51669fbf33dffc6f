//go:build linux

package watchers

import (
	"reflect"
	"strings"
	"testing"

	"agentdrive/internal/daemon/procfs"
)

const fdinfo = "pos:\t0\nino:\t1057\ninotify wd:2 ino:9e7e sdev:800013 mask:800afce ignored_mask:0 fhandle-bytes:8\n" +
	"fanotify mnt_id:12 mflags:40 mask:38\nfanotify ino:4f969 sdev:39 mflags:0 mask:3b\n"

func TestFdinfo(t *testing.T) {
	if got, want := watchedInodes(nil).add(fdinfo), (watchedInodes{"8:19": {0x9e7e: 0x800afce}, "0:57": {0x4f969: 0x3b}}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyASharedVolumeLeadsOutOfAContainer(t *testing.T) {
	mounts := procfs.ParseMountinfo(`1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 8:2 /mnt /shared rw master:9 shared:2 - ext4 /dev/sda2 rw
3 1 8:2 /data /receiving rw master:3 - ext4 /dev/sda2 rw
4 1 0:50 / /home/demo rw shared:4 - fuse.agentdrive agentdrive:demo rw
5 2 0:51 / /shared rw shared:5 - fuse.agentdrive agentdrive:demo rw
6 3 0:52 / /receiving/demo rw - fuse.agentdrive agentdrive:demo rw`)
	for device, want := range map[string]bool{"0:50": false, "0:51": true, "0:52": false} {
		if got := isInSharedVolume(mounts, device); got != want {
			t.Errorf("device %s: got %v", device, got)
		}
	}
}

func FuzzFdinfo(f *testing.F) {
	f.Add(fdinfo)
	f.Fuzz(func(t *testing.T, text string) {
		for device, inodes := range watchedInodes(nil).add(text) {
			if len(inodes) > strings.Count(text, " ino:") {
				t.Errorf("%s has the inodes %v", device, inodes)
			}
		}
	})
}
