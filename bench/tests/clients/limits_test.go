package clients

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// hostLimits covers what a sandbox may take from its host.
func hostLimits(t *testing.T, c *cluster.Cluster) {
	if r := c.Run("sandbox", "create", "vast", "--memory", "1048576"); r.Code != 0 || !strings.Contains(r.Stderr, "the host has only") {
		t.Error(r)
	}
	do(t, c, "sandbox", "create", "tight", "--memory", "128", "--image", "blaxel/ts-app")
	refuses(t, c, "ran out of memory", "sandbox", "exec", "tight", "dd if=/dev/zero of=/dev/null bs=200M count=1")
	if r := c.Run("sandbox", "exec", "tight", "kill -9 $$"); r.Code != 137 || strings.Contains(r.Stderr, "memory") {
		t.Error(r)
	}
	wantOutput(t, c, "tight", "echo $SANDBOX_COMMAND_WAIT; grep -c devpts.*max=256 /proc/mounts", "1m1s 1")
	// NS_GET_OWNER_UID gives the sandbox's own root. The host's root, whose allowances all would share, appears as 65534.
	wantOutput(t, c, "tight", `python3 -c 'import fcntl; print(fcntl.ioctl(open("/proc/self/ns/user"), 0xb704, b"xxxx").hex())'`, "00000000")
	do(t, c, "sandbox", "delete", "vast", "tight")
}

func TestUnusableRuntime(t *testing.T) {
	cluster.Need(t, "runc")
	bin, err := cluster.Build(t.TempDir())
	programs := t.TempDir()
	if err := errors.Join(err, os.WriteFile(filepath.Join(programs, "runsc"), []byte("#!/bin/sh\n"), 0o755)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--sandbox-runtime", "runsc"}})
	c.Up()
	if r := c.Run("status"); r.Code != 7 || !strings.Contains(r.Stdout, "no sandbox can start") {
		t.Error(r)
	}
}

func TestMissingRunc(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	const script = `mkdir bin; ln -s "$0" bin/agentdrive; PATH=$PWD/bin:$PATH; data="$PWD/it's a \$dir"
		trap 'agentdrive down --force --data "$data"' EXIT
		PATH=$PWD/bin agentdrive up --detach --nodes 1 --api 127.0.0.1:0 --gateway 127.0.0.1:0 --data "$data" 2>notes || cat notes
		(unset BL_API_KEY; eval "$(sed -n 's/.*clients need: //p' notes)"; test -n "$BL_API_KEY")
		agentdrive status --wait --data "$data" >&2
		echo '{"os":"linux","rootfs":{"type":"layers"}}' >config.json; echo '[{"Config":"config.json"}]' >manifest.json; tar -cf image.tar *.json
		agentdrive image import empty image.tar --data "$data"
		agentdrive status --data "$data"`
	if r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, nil, "bash", "-ec", script, bin); r.Code != 7 || !strings.Contains(r.Stdout, "no sandbox can start") {
		t.Error(r)
	}
}

// An image on tmpfs needs a loop device on every kernel, and this host has none until the script uncovers them.
func TestHostCannotMountImages(t *testing.T) {
	cluster.Need(t, "runc", "unshare", "mount")
	need.Loop(t)
	need.Cgroups(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	const script = `mkdir data; mount -t tmpfs data data; mount --bind /dev/null /dev/loop-control
		trap '"$0" down --force' EXIT
		fails() { ! "$0" "$@" >said 2>&1 && grep 'images through loop devices' said || { cat said; false; }; }
		"$0" up --detach --api 127.0.0.1:0 --gateway 127.0.0.1:0 --timeout 5m
		"$0" status --wait
		echo '{"os":"linux","rootfs":{"type":"layers"}}' >config.json; echo '[{"Config":"config.json"}]' >manifest.json; tar -cf image.tar *.json
		"$0" image import empty image.tar
		fails status
		fails sandbox create box --image empty
		"$0" doctor >said || true; grep -A 1 '^warning *sandboxes: .*EROFS' said | grep 'images through loop devices'
		umount /dev/loop-control
		"$0" status --wait`
	r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, []string{"AGENTDRIVE_DATA=data"}, "unshare", "--mount", "bash", "-exc", script, bin)
	if r.Code != 0 {
		t.Error(r)
	}
}
