package e2e

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

const templateFiles = `
mkdir -p closed/sub shared many
echo text >shared/file
ln shared/file closed/hard
ln -s shared/file link
mkfifo fifo
echo odd >"$(printf 'new\nline\377')"
truncate -s 100M sparse
echo data | dd of=sparse bs=1M seek=70 conv=notrunc status=none
(cd many && seq -f 'a-name-that-takes-some-space-%g' 200 | xargs touch)
setfattr -n user.a=b -v 0x00ff shared/file sparse closed
setfattr -n user.empty shared/file
setfacl -m u:1234:rw,g:daemon:r shared/file
setfacl -d -m g:4321:rx shared
chmod 1777 shared
chmod 0 closed/sub fifo
chmod 555 closed
touch privileged
chown 7:7 privileged
chmod 6755 privileged
setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 privileged
touch -h -d '2040-01-02 03:04:05.123456789' link closed
`

// A volume from a template has what cp -a keeps, without owners and privileges.
func volumeTemplate(t *testing.T, v *testVolume) {
	source, archive := t.TempDir(), t.TempDir()+"/files.tar"
	must(t, source, "sh", "-ec", templateFiles)
	must(t, source, "tar", "-cf", archive, "--sparse", "--acls", "--xattrs", "--xattrs-exclude=system.*", ".")
	check(t, syscall.Mknod(source+"/socket", syscall.S_IFSOCK|0o600, 0))
	v.c.Do("volume", "template", "push", "files:directory", source, "--default-size", "16MiB")
	v.c.Do("volume", "template", "push", "files:archive", archive)
	must(t, source, "sh", "-ec", "chown 0:0 privileged; chmod 755 privileged") // also removes the capability

	const content = `cat link new*; stat -c %s sparse; dd if=sparse bs=1M skip=70 count=1 status=none | cksum;`
	compare := func(script string) {
		t.Helper()
		v.fsck()
		v.attach(v.dir, "--read-only")
		defer v.do("detach")
		if got, want := must(t, v.dir, "sh", "-ec", content+script), must(t, source, "sh", "-ec", content+script); got != want {
			t.Errorf("got:\n%s\nwant:\n%s", got, want)
		}
	}
	for _, version := range []string{"directory", "archive"} {
		v.do("delete")
		v.do("create", "--template", "files:"+version)
		compare(`find * -printf '%p %M %U:%G %n %T@ %l\n' | sort; getfattr -hd -m - * shared/* closed/*`)
		check(t, os.RemoveAll(source+"/socket")) // tar leaves it out
	}
	// An index is what makes the cost of adding a name independent of the others.
	if index := v.examine("debugfs", "-R", "htree many"); !strings.Contains(index, "Root node dump") {
		t.Errorf("the large directory has no index: %s", index)
	}

	v.do("delete")
	note := must(t, "/", "sh", "-c", `setpriv --bounding-set -sys_admin "$@" 2>&1`, "-",
		binary, "volume", "create", v.name, "--template", "files", "--data", v.c.Data)
	if !strings.Contains(note, "create the volume as root") {
		t.Errorf("without the right to mount: %s", note)
	}
	compare(`stat -c '%n %F %h %Y' shared shared/file fifo; getfattr -d shared/file`)
}
