//go:build linux

package watchers

import (
	"reflect"
	"strings"
	"testing"
)

const fdinfo = "pos:\t0\nino:\t1057\ninotify wd:2 ino:9e7e sdev:800013 mask:800afce ignored_mask:0 fhandle-bytes:8\n" +
	"fanotify mnt_id:12 mflags:40 mask:38\nfanotify ino:4f969 sdev:39 mflags:0 mask:3b\n"

func TestFdinfo(t *testing.T) {
	if got, want := watchedInodes(nil).add(fdinfo), (watchedInodes{"8:19": {0x9e7e}, "0:57": {0x4f969}}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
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
