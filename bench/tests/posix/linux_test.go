package posix

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs a script in dir, with other as $B.
func shell(t *testing.T, dir, other, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `cd "$A"; `+script)
	cmd.Env = append(os.Environ(), "A="+dir, "B="+other, "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	return string(out)
}

func TestLargestXattr(t *testing.T) {
	t.Parallel()
	a, b := twoMounts(t)
	write(t, a+"/f", nil)
	value, got := fillBytes('v', 64<<10), make([]byte, 64<<10)
	check(t, unix.Setxattr(a+"/f", "user.large", value, 0))
	if n, err := unix.Getxattr(b+"/f", "user.large", got); err != nil || !bytes.Equal(got[:n], value) {
		t.Errorf("read %d bytes: %v", n, err)
	}
	if err := unix.Setxattr(a+"/f", "user.second", value, 0); err != unix.ENOSPC {
		t.Errorf("past the limit of an inode: %v", err)
	}
}

func TestTmpfile(t *testing.T) {
	t.Parallel()
	p := needMount(t)
	drive := p.drive(t)
	a, b := p.mount(t, drive, "--path", "/sub"), p.mount(t, drive)+"/sub"
	link := func(f *os.File, name string) error {
		return unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", f.Fd()), unix.AT_FDCWD, a+"/"+name, unix.AT_SYMLINK_FOLLOW)
	}
	data := fillBytes('t', 100<<10)
	for i, wait := range []time.Duration{0, 300 * time.Millisecond} { // before and after the leader has noted who pins it
		f, err := os.OpenFile(a, unix.O_TMPFILE|os.O_RDWR, 0o600)
		check(t, err)
		defer f.Close()
		_, err = f.Write(data)
		check(t, err)
		time.Sleep(wait)
		for _, dir := range []string{a, b} {
			if names, err := os.ReadDir(dir); err != nil || len(names) != i {
				t.Fatalf("before the link: %v, %v", names, err)
			}
		}
		name := fmt.Sprint("f", i)
		check(t, link(f, name))
		holds(t, b+"/"+name, data)
		if err := link(f, name); err != unix.EEXIST {
			t.Errorf("the same link again: %v", err)
		}
		_, err = f.Write([]byte("more"))
		check(t, errors.Join(err, f.Close()))
		holds(t, b+"/"+name, append(data[:len(data):len(data)], "more"...))
	}
	f, err := os.OpenFile(a, unix.O_TMPFILE|os.O_RDWR, 0o600)
	check(t, err)
	_, err = f.Write(data)
	check(t, errors.Join(err, f.Sync(), f.Close(), os.Remove(a+"/f1")))
	p.awaitOutput(t, `"files":3,`, "drive", "get", drive, "--json") // only /, /sub and /sub/f0
}

func TestCopyFileRange(t *testing.T) {
	t.Parallel()
	a, b := twoMounts(t)
	write(t, b+"/from", append(fillBytes('a', 10), fillBytes('b', 1<<20)...))
	from, err := os.Open(a + "/from")
	check(t, err)
	defer from.Close()
	to, err := os.Create(a + "/to")
	check(t, err)
	defer to.Close()
	in, out := int64(10), int64(5)
	for n := 1; n > 0; {
		n, err = unix.CopyFileRange(int(from.Fd()), &in, int(to.Fd()), &out, 2<<20, 0)
		check(t, err)
	}
	holds(t, b+"/to", append(fillBytes(0, 5), fillBytes('b', 1<<20)...))
}

func TestBirthTime(t *testing.T) {
	t.Parallel()
	a, b := twoMounts(t)
	stat := func(path string) (st unix.Statx_t) {
		check(t, unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_BTIME|unix.STATX_CTIME, &st))
		return st
	}
	write(t, a+"/f", nil)
	born := stat(a + "/f")
	write(t, a+"/f", []byte("later"))
	check(t, os.Rename(a+"/f", a+"/g"))
	if now := stat(b + "/g"); now.Mask&unix.STATX_BTIME == 0 || born.Btime != born.Ctime || now.Btime != born.Btime || now.Ctime == born.Ctime {
		t.Errorf("at birth %+v, later %+v", born, now)
	}
}

func whiteout(t *testing.T, a, b string) {
	write(t, a+"/old", []byte("x"))
	shell(t, a, b, `ls . "$B"`)
	check(t, unix.Renameat2(unix.AT_FDCWD, a+"/old", unix.AT_FDCWD, a+"/new", unix.RENAME_WHITEOUT))
	const want = "new regular file 0:0\nold character special file 0:0\n"
	if got := shell(t, a, b, `stat -c '%n %F %t:%T' *; cd "$B"; stat -c '%n %F %t:%T' *`); got != want+want {
		t.Errorf("both mounts show:\n%s", got)
	}
}

// Not parallel: its mount namespace would keep the mounts of other tests alive.
func TestOverlayUpper(t *testing.T) {
	a, b := twoMounts(t)
	got := shell(t, a, b, `mkdir -p lower/dir upper work merged; echo old | tee lower/file lower/dir/gone >/dev/null
		unshare --mount sh -ec 'mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work merged
			echo new >>merged/file; mv merged/file merged/moved; ls merged/dir >/dev/null; echo more >>merged/dir/gone; rm -r merged/dir; mkdir merged/dir
			ls -R "$B" >/dev/null; touch merged/dir/new; rm -r merged/dir; mkdir merged/dir; find merged -mindepth 1 | sort; umount merged'
		cat "$B/upper/moved" "$B/lower/file"`)
	if got != "merged/dir\nmerged/moved\nold\nnew\nold\n" {
		t.Errorf("got:\n%s", got)
	}
	whiteout(t, subdir(t, a, "plain"), b+"/plain") // here, because a mount's first one is slow
}

// aclScript changes ACLs through $A and looks at them through $B.
const aclScript = `
as() { user=$1; shift; setpriv --reuid $user --regid $user --clear-groups "$@" >/dev/null 2>&1 && echo "$user may $*" || echo "$user may not $*"; }
show() (cd "$B"; stat -c '%n %a' "$@"; getfacl -n "$@")
other() (cd "$B"; as "$@")
chmod 755 .; umask 077
echo secret >f; other 1000 cat f
setfacl -m u:1000:rw,g:1001:r f; show f; other 1000 cat f; other 1001 cat f; other 1001 tee f; other 1002 cat f
exec 3<"$B/f"; ln f hard
chmod 640 f; show f; other 1000 tee f
setfacl -m u:1000:- f; other 1000 cat hard; other 1000 cat f; as 1000 setfacl -m u:1000:r f
cp -a f copy; rsync -aAX f synced; show copy synced
setfacl -b f; show f; getfattr -m - f
setfacl -m u::rwx,o::r f; show f; getfattr -m - f
mkdir d; setfacl -m u:1000:rwx -m d:u:1000:rwx,d:g::rx,d:o::r d
touch d/file; mkdir d/sub; mkfifo d/fifo; ln -s file d/link; touch d/sub/deep; show d d/file d/sub d/fifo d/sub/deep
other 1000 touch d/sub/theirs; show d/sub/theirs
setfacl -k d; touch d/plain; show d d/plain
mkdir minimal; setfacl -d -m o::rx minimal; touch minimal/f; show minimal minimal/f
setfacl -d -m u:1000:r f 2>/dev/null || echo refused
`

func TestACL(t *testing.T) {
	t.Parallel()
	p := needMount(t)
	drive, local := p.drive(t), p.local(t)
	a, b, plain := p.mount(t, drive, "--acl"), p.mount(t, drive, "--acl"), p.mount(t, drive)
	if want, got := shell(t, local, local, aclScript), shell(t, a, b, aclScript); got != want {
		t.Errorf("on the local disk:\n%s\non a drive:\n%s", want, got)
	}
	if got := shell(t, plain, a,
		`setfacl -m u:5:r copy 2>&1 || getfattr -m - copy; chmod 600 copy; getfacl -c "$B/copy" 2>&1 | grep mask`); got != "setfacl: copy: Operation not supported\nmask::---\n" {
		t.Errorf("without --acl:\n%s", got)
	}
}

func TestTextBusy(t *testing.T) {
	t.Parallel()
	a, b := twoMounts(t)
	shell(t, a, b, `cp "$(command -v cat)" program`)
	cmd := exec.Command("sh", "-c", "exec "+b+"/program")
	in, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, errors.Join(err, cmd.Start()))
	defer in.Close()
	fmt.Fprintln(in)
	_, err = out.Read(make([]byte, 1)) // it runs
	check(t, err)
	if err := os.WriteFile(a+"/program", nil, 0); !errors.Is(err, unix.ETXTBSY) {
		t.Errorf("open: %v", err)
	}
	if err := os.Truncate(a+"/program", 0); !errors.Is(err, unix.ETXTBSY) {
		t.Errorf("truncate: %v", err)
	}
	shell(t, a, b, `./program </dev/null; flock program true`)
	in.Close()
	check(t, cmd.Wait())
	write(t, a+"/program", []byte("replaced"))
}
