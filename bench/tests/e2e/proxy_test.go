package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// tokenFile creates a token for a subtree of the drive "demo".
func tokenFile(t *testing.T, c *cluster.Cluster, path string) string {
	file := filepath.Join(t.TempDir(), "token")
	write(t, file, c.Do("token", "create", "demo", "--path", path))
	return file
}

func startProxy(c *cluster.Cluster, listen string) (pid int) {
	return c.Spawn("proxy", "proxy", "--data", c.Data, "--listen", listen)
}

// The guest is a network namespace without any interface, and has only a token.
func TestMountThroughProxy(t *testing.T) {
	cluster.Need(t)
	c := start(t, 3)
	socket := filepath.Join(c.Root, "proxy.sock")
	proxy := startProxy(c, "unix:"+socket)
	host, guest := c.Mount("demo", "host"), filepath.Join(c.Root, "m", "guest")
	must(t, c.Root, "unshare", "--net", binary, "mount", "demo", guest, "--data", filepath.Join(c.Root, "guest"),
		"--proxy", "unix:"+socket, "--token-file", tokenFile(t, c, "/vm"))
	exchange := func(t *testing.T, name string) {
		text := strings.Repeat(name, 1<<18)
		write(t, filepath.Join(guest, name), text)
		write(t, filepath.Join(host, "vm", name+".host"), text)
		if read(t, filepath.Join(host, "vm", name)) != text || read(t, filepath.Join(guest, name+".host")) != text {
			t.Fatal("the mounts differ")
		}
	}
	exchange(t, "first")
	c.Do("fsck") // it reads the guest's blocks too

	t.Run("reaches only servers", func(t *testing.T) {
		connect := func(addr string) (*http.Response, net.Conn) {
			conn, err := net.Dial("unix", socket)
			noError(t, err)
			t.Cleanup(func() { conn.Close() })
			fmt.Fprintf(conn, "CONNECT %s HTTP/1.1\r\nHost: %[1]s\r\n\r\n", addr)
			resp, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: http.MethodConnect})
			noError(t, err)
			return resp, conn
		}
		other, err := net.Listen("tcp", "127.0.0.1:0")
		noError(t, err)
		defer other.Close()
		if resp, _ := connect(other.Addr().String()); resp.StatusCode != http.StatusForbidden {
			t.Errorf("a listener outside the cluster: %s", resp.Status)
		}
		resp, conn := connect(c.Leader().Address)
		fmt.Fprint(conn, "GET /metrics HTTP/1.0\r\n\r\n")
		if answer, _ := io.ReadAll(conn); resp.StatusCode != http.StatusOK || len(answer) > 0 {
			t.Errorf("a plain request to a server: %s, %.40q", resp.Status, answer)
		}
		wantFailure(t, c.Run("mount", "demo", "m/x", "--proxy", c.Leader().Address, "--token-file", tokenFile(t, c, "/")), "is not an Agent Drive proxy")
		wantFailure(t, c.Run("mount", "demo", "m/x", "--proxy", "unix:"+socket), "--proxy needs --token-file")
	})

	t.Run("proxy and leader are killed", func(t *testing.T) {
		noError(t, syscall.Kill(proxy, syscall.SIGKILL))
		c.Gone(proxy)
		startProxy(c, "unix:"+socket)
		c.Kill(c.Leader())
		exchange(t, "second")
		c.Do("sync", guest) // reports losses
	})
}

func TestQuiesce(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	f, err := os.Create(filepath.Join(a, "log"))
	noError(t, err)
	defer f.Close()
	_, err = f.WriteString("before ")
	noError(t, err)
	write(t, filepath.Join(a, "shared"), "old")
	read(t, filepath.Join(a, "shared"))

	noError(t, syscall.Flock(int(f.Fd()), syscall.LOCK_EX))
	wantFailure(t, c.Run("quiesce", a), "file locks (1)")
	noError(t, syscall.Flock(int(f.Fd()), syscall.LOCK_UN))
	noError(t, os.Link(f.Name(), f.Name()+"2"))
	temp, err := os.Create(filepath.Join(a, "temp"))
	noError(t, err)
	noError(t, os.Remove(temp.Name()))
	wantFailure(t, c.Run("quiesce", a), "still open (1)")
	noError(t, temp.Close())
	c.Eventually("quiesce", func() bool { return c.Run("quiesce", a).Code == 0 }) // the kernel releases files in the background
	c.Do("quiesce", a)

	pid := pidOf(t, c, a)
	written := make(chan error, 1)
	go func() {
		_, err := f.WriteString("after")
		written <- err
	}()
	noError(t, syscall.Kill(pid, syscall.SIGSTOP))
	write(t, filepath.Join(b, "shared"), "new")
	noError(t, syscall.Kill(pid, syscall.SIGCONT))
	select {
	case err := <-written:
		t.Fatalf("a write returned while the mount was quiesced: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	if got := read(t, filepath.Join(b, "log")); got != "before " {
		t.Errorf("while quiesced: %q", got)
	}

	c.Do("resume", a)
	noError(t, <-written)
	noError(t, f.Close())
	if log, shared := read(t, filepath.Join(b, "log")), read(t, filepath.Join(a, "shared")); log != "before after" || shared != "new" {
		t.Errorf("after resume: %q, %q", log, shared)
	}

	t.Run("a cached listing ends with the session", func(t *testing.T) {
		checkListing := cacheListing(t, a, b)
		c.Do("quiesce", a)
		checkListing(func() { c.Do("resume", a) })
	})
	t.Run("under load", func(t *testing.T) {
		done := make(chan error, 1)
		go func() {
			done <- try(a, "sh", "-ec",
				"i=0; while [ ! -e "+c.Root+
					"/stop ]; do i=$((i+1)); mkdir d$i; echo $i >d$i/t; mv d$i/t d$i/f; echo $i >>all; test $(cat d$i/f) = $i; done")
		}()
		for range 5 {
			c.Do("quiesce", a)
			c.Do("resume", a)
		}
		write(t, c.Root+"/stop", "")
		noError(t, <-done)
		must(t, b, "sh", "-ec", "n=$(ls -d d* | wc -l); seq $n | cmp - all; cat d*/f | sort -n | cmp - all")
	})
	c.Do("quiesce", a)
	c.Do("umount", a)
}

const fstabScript = `
mkdir -p sbin work m/fstab m/ro
ln -s "$1" sbin/mount.agentdrive
ln -s "$1" sbin/umount.fuse.agentdrive
mount -t overlay overlay -o lowerdir="$PWD/sbin:/usr/sbin" /usr/sbin
echo "demo/sub $PWD/m/fstab agentdrive servers=$2,token-file=$3,data=$PWD/client,_netdev,nofail,x-systemd.mount-timeout=30 0 0" >fstab
mount -a -T fstab
mount -a -T fstab
test $(grep -c m/fstab /proc/self/mounts) = 1
grep m/fstab /proc/self/mounts | grep -q allow_other
printf '#!/bin/sh\n' >m/fstab/program
chmod +x m/fstab/program
m/fstab/program
umount m/fstab
test ! -e m/fstab/program

mount -t agentdrive demo m/ro -o "ro,noexec,data=$PWD/data"
test -s m/ro/sub/program
if m/ro/sub/program || touch m/ro/new; then exit 1; fi
umount m/ro
mount -t agentdrive demo m/ro -o colour=red 2>&1 | grep -q 'unknown mount option'
mount -t agentdrive missing m/ro -o "data=$PWD/data" || test $? = 32
`

func TestMountHelper(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	servers := freePorts(t, 1)[0] + "," + c.Leader().Address // the first is down
	must(t, c.Root, "unshare", "--mount", "sh", "-exc", fstabScript, "sh", binary, servers, tokenFile(t, c, "/sub"))
}
