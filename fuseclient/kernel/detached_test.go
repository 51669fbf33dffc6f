package kernel

import (
	"errors"
	"log/slog"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// intoSandbox mounts fs at /mnt/drive of a sandbox.
func intoSandbox(t *testing.T, box *nstest.Sandbox, fs Backend, inside bool, change func(*Config)) *Detached {
	t.Helper()
	need.FUSE(t)
	space, err := nsmount.Open(box.PID(), nsmount.Inside{})
	if err != nil {
		t.Fatal(err)
	}
	defer space.Close()
	cfg := Config{Dir: "/mnt/drive", AllowOther: true, Logger: slog.New(slog.NewTextHandler(testLog{t}, nil))}
	if change != nil {
		change(&cfg)
	}
	d, err := NewDetached(fs, cfg, Users{Namespace: space.Users(), Inside: inside})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Abort(); err != nil {
			t.Errorf("abort: %v", err)
		}
	})
	if err := space.Attach(t.Context(), d.Tree(), nsmount.Place{Path: "/mnt/drive"}); err != nil {
		t.Fatal(err)
	}
	if err := d.Drop(); err != nil {
		t.Fatal(err)
	}
	return d
}

// idModes are the two ways to map a sandbox's users to ids on the drive.
var idModes = []struct {
	name   string
	inside bool
}{{"idmap", false}, {"inside", true}}

// Root of the sandbox is root on the drive, its users keep their numbers, and
// modes hold.
func TestSandboxOwners(t *testing.T) {
	for _, way := range idModes {
		t.Run(way.name, func(t *testing.T) {
			box, fs := nstest.Start(t), newMemFS()
			intoSandbox(t, box, fs, way.inside, nil)
			got := box.Must(`cd /mnt/drive && mkdir d && echo hello >d/f && cat d/f && stat -c %u:%g:%a . d d/f &&
				chown 1000:1001 d/f && chmod 600 d/f && stat -c %u:%g:%a d/f && chmod 1777 d`)
			if want := "hello\n0:0:755\n0:0:755\n0:0:644\n1000:1001:600"; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			if got, code := box.Run(`setpriv --reuid 7 --regid 7 --clear-groups sh -c 'cd /mnt/drive; ` +
				`touch d/mine && rm d/mine; stat -c %u d; cat d/f; touch x; rm -f d/f'`); code == 0 {
				t.Errorf("another user may do everything: %s", got)
			}
			fs.mu.Lock()
			defer fs.mu.Unlock()
			for _, n := range fs.inodes {
				if n.attr.Mode&meta.ModeRegular == meta.ModeRegular && (n.attr.UID != 1000 || n.attr.GID != 1001) {
					t.Errorf("on the drive the file belongs to %d:%d", n.attr.UID, n.attr.GID)
				}
			}
		})
	}
}

// With RootUID, root of the drive appears as that user, whose files are root's.
func TestSandboxRootIsAnother(t *testing.T) {
	for _, way := range idModes {
		t.Run(way.name, func(t *testing.T) {
			box, fs := nstest.Start(t), newMemFS()
			intoSandbox(t, box, fs, way.inside, func(c *Config) { c.RootUID, c.RootGID = 1000, 1001 })
			got := box.Must(`setpriv --reuid 1000 --regid 1001 --clear-groups sh -c 'cd /mnt/drive && echo x ` +
				`>f && stat -c %u:%g . f'; touch /mnt/drive/g; chown 1000 /mnt/drive/g; stat -c %u:%g /mnt/drive/g`)
			if want := "1000:1001\n1000:1001\n1000:1001"; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			fs.mu.Lock()
			defer fs.mu.Unlock()
			for ino, n := range fs.inodes {
				if n.attr.UID != 0 || n.attr.GID != 0 {
					t.Errorf("on the drive inode %d belongs to %d:%d", ino, n.attr.UID, n.attr.GID)
				}
			}
		})
	}
}

func TestSandboxReadOnly(t *testing.T) {
	for _, way := range idModes {
		t.Run(way.name, func(t *testing.T) {
			box, fs := nstest.Start(t), newMemFS()
			d := intoSandbox(t, box, fs, way.inside, func(c *Config) { c.Mode = meta.ReadOnly })
			tries := []string{"touch /mnt/drive/f", "mount -i -o remount,rw,bind /mnt/drive && touch /mnt/drive/f"}
			if d.idmap { // otherwise the sandbox owns the superblock, and the session refuses writes
				tries = append(tries, "mount -i -o remount,rw /mnt/drive && touch /mnt/drive/f")
			}
			for _, try := range tries {
				if out, code := box.Run(try); code == 0 {
					t.Errorf("%s: %s", try, out)
				}
			}
		})
	}
}

// The mount ends with its sandbox, and all references are returned.
func TestSandboxEnds(t *testing.T) {
	for _, way := range idModes {
		t.Run(way.name, func(t *testing.T) {
			box, fs := nstest.Start(t), newMemFS()
			fs.timeouts = core.Cache{Entry: 1e9, Attr: 1e9}
			d := intoSandbox(t, box, fs, way.inside, nil)
			box.Must("exec 9>/mnt/drive/open; mkdir /mnt/drive/d; ls -lR /mnt/drive")
			box.End()
			d.Wait()
			checkBalance(t, fs)
		})
	}
}

// Root in a virtual machine has the daemon's user namespace, and can mount inside a drive.
func TestMountInsideADetachedMount(t *testing.T) {
	need.Linux(t, 6, 12)
	need.FUSE(t)
	need.Admin(t)
	fs, dir := newMemFS(), t.TempDir()
	d, err := NewDetached(fs, Config{Dir: dir, Logger: slog.New(slog.NewTextHandler(testLog{t}, nil))}, Users{Namespace: -1})
	must(t, err)
	defer func() { must(t, errors.Join(d.Abort(), unix.Unmount(dir, unix.MNT_DETACH))) }()
	must(t, errors.Join(unix.MoveMount(d.Tree(), "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH), d.Drop()))
	run := container(t)
	run("cd " + dir + " && touch .env && mount --bind /dev/null .env")
	<-fs.invalidate(nil, core.Inval{Dir: meta.RootIno, Name: ".env"})
	run("test -c " + dir + "/.env")
}
