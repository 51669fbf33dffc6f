package attach

import (
	"strings"
	"syscall"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func TestReadOnlyAttachWritesNothing(t *testing.T) {
	need.Time(t)
	f := newFixture(t)
	readOnly := Request{Dir: f.dir, ReadOnly: true}
	f.attach(readOnly)
	if names := f.sh(`ls "$0"`, f.dir); names != "" {
		t.Errorf("a blank volume shows %q", names)
	}
	f.detach(Clean, "")
	f.examine(`cmp -n 64M "$0" /dev/zero`)

	a := f.mount()
	f.store("only in the journal")
	f.crash(a)
	before := f.examine(`cksum <"$0"`)
	a = f.attach(readOnly)
	f.signal(a.Pid, syscall.SIGKILL)
	f.eventually("the next daemon", func() bool { now, _ := f.host.Get(disk); return now.Pid != a.Pid && now.Pid != 0 })
	f.sh(`blockdev --flushbufs "$0"`, a.Device) // so it has to supply the replayed blocks
	f.wantFile("only in the journal")
	if _, err := shell(`mount -o remount,rw "$0" && echo lost >"$0/file" && sync "$0/file"`, f.dir); err == nil {
		t.Error("a write was acknowledged after a remount")
	}
	f.detach(Clean, "")
	if got := f.examine(`cksum <"$0"; dumpe2fs -h "$0"`); !strings.HasPrefix(got, before) || !strings.Contains(got, "needs_recovery") {
		t.Errorf("a read-only attach changed the volume from %s to %s", before, got)
	}
}

// wantSize checks that the mounted filesystem has grown beyond a size, or the record says why not.
func (f *fixture) wantSize(mib uint64, whyNot string) {
	f.Helper()
	var fs syscall.Statfs_t
	f.check(syscall.Statfs(f.dir, &fs))
	grown, why := fs.Blocks*uint64(fs.Bsize) > mib<<20, f.status().Holder.ResizeError
	if grown != (whyNot == "") || grown != (why == "") || !strings.Contains(why, whyNot) {
		f.Fatalf("%d blocks, because of %q; want %q", fs.Blocks, why, whyNot)
	}
}

// e2fsck, which runs before a filesystem grows offline, creates a missing lost+found.
func TestLostFoundIsOnlyWhereItWas(t *testing.T) {
	f := newFixture(t)
	f.mount()
	for i, step := range []struct{ script, want string }{
		{":", "."},
		{"mkdir lost+found", ". ./lost+found"},
		{"touch lost+found/#12", ". ./lost+found ./lost+found/#12"},
	} {
		f.sh(`cd "$0"; `+step.script, f.dir)
		f.detach(Clean, "")
		_, err := f.catalog.Update(f.ctx, disk, uint64(i+2)*64<<20, nil)
		f.check(err)
		f.mount()
		if got := f.sh(`cd "$0"; find . | xargs`, f.dir); got != step.want+"\n" {
			t.Errorf("after %q and a resize: %q, want %q", step.script, got, step.want)
		}
	}
	f.detach(Clean, "")
	device := f.attach(Request{}).Device
	f.check(RemoveLostFound(device))
	if got := f.sh(`e2fsck -fn "$0" && debugfs -R 'ls lost+found' "$0"`, device); !strings.Contains(got, "#12") {
		t.Errorf("a recovered file is gone: %s", got)
	}
	f.detach(Clean, "")
}

func TestFailedResizeIsFinishedByTheNextAttach(t *testing.T) {
	f := newFixture(t)
	f.mount()
	f.write("kept")
	restore := f.replace("resize2fs", `echo "cannot resize"; exit 1`)
	_, err := f.catalog.Update(f.ctx, disk, 128<<20, nil)
	f.check(err)
	f.eventually("the resize", func() bool { return f.status().Holder.Size == 128<<20 })
	if canResizeOnline() {
		f.wantSize(64, "cannot resize")
		f.detach(Clean, "")
	} else {
		f.wantSize(64, "CAP_SYS_RESOURCE")
		f.detach(Clean, "")
		f.wantError(f.try(Request{Dir: f.dir}), errs.IO, "cannot resize")
	}
	f.wantNothingLeft()
	restore()
	f.mount()
	f.wantSize(64, "")
	f.wantFile("kept")
}

// A filesystem that the user has made grows too, or the attach says why not.
func TestUsersFilesystem(t *testing.T) {
	need.Time(t)
	f := newFixture(t)
	format := func(script string) {
		f.sh(`mkfs.ext4 -qF -b 4096 "$0" 16M;`+script, f.attach(Request{}).Device)
		f.detach(Clean, "")
	}
	mount := func(readOnly bool, whyNot string) {
		t.Helper()
		f.attach(Request{Dir: f.dir, ReadOnly: readOnly})
		f.wantSize(48, whyNot)
		f.detach(Clean, "")
	}
	format("")
	mount(true, "read-only")
	mount(false, "")
	// The record now says that a filesystem fills the volume.
	format(`echo data | dd of="$0" bs=1M seek=40`)
	mount(false, "has data behind it")
	// This one needs a manual repair. Only growing it offline shows that.
	format(`blkdiscard -f -o 16M "$0"; printf 'mkdir lost\nunlink lost\nssv state 3\n' | debugfs -w -f - "$0"`)
	if canResizeOnline() {
		mount(false, "resize2fs")
	} else {
		f.wantError(f.try(Request{Dir: f.dir}), errs.IO, "e2fsck")
	}
	f.wantNothingLeft()
}
