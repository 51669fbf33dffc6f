//go:build long

package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"agentdrive/bench/cluster"
)

// toolsImage returns an archive of Debian with the programs of docs/guide/sandbox-privileges.md.
func toolsImage(t *testing.T) string {
	const build = `mmdebstrap --quiet --variant=apt --include="$(paste -sd, packages.txt)" bookworm layer.tar
		echo '{"os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:'$(sha256sum <layer.tar | cut -c-64)'"]}}' >config.json
		echo '[{"Config":"config.json","Layers":["layer.tar"]}]' >manifest.json
		tar --remove-files -cf image.tar config.json manifest.json layer.tar`
	dir := installed(t, "testdata/tools/packages.txt", func(string) [][]string { return [][]string{{"sh", "-ec", build}} })
	return filepath.Join(dir, "image.tar")
}

func TestDeveloperTools(t *testing.T) {
	cluster.Need(t, "mmdebstrap", "buildah")
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--allow-nested"}})
	c.Up()
	c.WaitFor("healthy")
	do(t, c, "image", "import", "tools", toolsImage(t))

	t.Run("ordinary", func(t *testing.T) {
		do(t, c, "sandbox", "create", "plain", "--image", "tools")
		do(t, c, "sandbox", "exec", "plain", `useradd -m dev; useradd -m -u 1234567 employee; echo 'dev ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/dev`)
		wantOutput(t, c, "plain", `su dev -c 'sudo id -u; sudo -u employee id -u' 2>&1; su employee -c 'sudo -n true' 2>&1`+" || :", "0 1234567 sudo: a password is required")
		wantOutput(t, c, "plain", `getcap /bin/ping; su employee -c 'ping -c1 127.0.0.1' | grep -o '1 received'`, "/bin/ping cap_net_raw=ep 1 received")
		page, err := os.ReadFile("../../../docs/guide/sandbox-privileges.md")
		must(t, err)
		for command, quoted := range map[string]string{
			"bwrap --unshare-all --bind / / true": "bwrap: No permissions to create ",
			"podman images":                       "cannot clone: Operation not permitted",
			"unshare -U true":                     "unshare failed: Operation not permitted",
		} {
			if r := c.Run("sandbox", "exec", "plain", "--user", "dev", command); !strings.Contains(r.Stderr, quoted) || !strings.Contains(string(page), quoted) {
				t.Errorf("the manual should quote %q of %v", quoted, r)
			}
		}
	})
	t.Run("build", func(t *testing.T) {
		project := t.TempDir()
		must(t, os.CopyFS(project, fstest.MapFS{
			"blaxel.toml": {Data: []byte("type = \"sandbox\"\nname = \"built\"\n")},
			"Dockerfile": {Data: []byte(`FROM tools
				ENV HOME=/blaxel
				RUN mkdir /blaxel; useradd -m -u 70000 dev; echo 'dev ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/dev
				USER dev
				RUN (sudo id -u; ping -c1 127.0.0.1 | grep -o '1 received') >~/result 2>&1`)},
		}))
		do(t, c, "deploy", project)
		wantOutput(t, c, "built", "cat /home/dev/result; stat -c %u /home/dev; getcap /bin/ping", "0 1 received 70000 /bin/ping cap_net_raw=ep")
	})
	t.Run("nested", func(t *testing.T) { nestedTools(t, c) })
}

// nestedTools follows the manual, except that the image is made in the sandbox: those of a test reach no registry.
func nestedTools(t *testing.T, c *cluster.Cluster) {
	const importImage = "import --quiet /tmp/busybox.tar busybox"
	offline := strings.NewReplacer(
		"chown dev /work", "chown dev /work && mkdir -p /tmp/root/bin && cp /bin/busybox /tmp/root/bin/sh && tar -C /tmp/root -cf /tmp/busybox.tar .",
		"podman run", "podman "+importImage+" && podman run --pull=never",
		"chromium --headless", "chromium --disable-background-networking --headless",
	)
	env := []string{"AGENTDRIVE_DATA=" + c.Data, "PATH=" + filepath.Dir(c.Bin()) + ":" + os.Getenv("PATH")}
	script := offline.Replace(examples(t, "docs/guide/sandbox-privileges.md", "## What a container refuses"))
	r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, env, "bash", "-exc", script)
	if r.Code != 0 || !strings.Contains(r.Stdout, "confined\n") || !strings.Contains(r.Stdout, "<p>rendered</p>") {
		t.Fatal(r)
	}
	wantOutput(t, c, "box", "cat /work/result", "contained")
	wantOutput(t, c, "box", "bwrap --unshare-net --unshare-pid --ro-bind / / --proc /proc sh -c 'echo $$'", "2")
	const asRoot = "podman --storage-driver=vfs "
	wantOutput(t, c, "box", asRoot+importImage+" >/dev/null; "+asRoot+"run --cgroups=disabled --pull=never busybox sh -c 'echo root'", "root")

	// A later drive must not appear in namespaces that exist, where bubblewrap could not make it read-only.
	do(t, c, "drive", "create", "late")
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	mounts := b.env["BL_RUN_URL"] + "/default/sandboxes/box/drives/mount"
	b.ask("POST", mounts, `{"driveName":"late","mountPath":"/late"}`, nil)
	const listLate = `su dev -c 'podman unshare ls /late'`
	wantOutput(t, c, "box", "touch /late/file; "+listLate, "")
	wantOutput(t, c, "box", "su dev -c 'podman system migrate'; "+listLate, "file")

	// An agent's repository stays read-only while another sandbox replaces it.
	do(t, c, "sandbox", "create", "other", "--image", "tools", "--drive", "project=/work")
	const confined = `mkdir /work/.git; bwrap --dev-bind / / --ro-bind /work/.git /work/.git sh -c '
		touch /work/ready; until [ -e /work/replaced ]; do sleep 0.05; done; touch /work/.git/hook 2>/dev/null || echo refused'`
	result := make(chan cluster.Result, 1)
	go func() { result <- c.Run("sandbox", "exec", "box", confined) }()
	do(t, c, "sandbox", "exec", "other", "cd /work; until [ -e ready ]; do sleep 0.05; done; mv .git old; mkdir .git; touch replaced")
	if r := <-result; r.Stdout != "refused\n" {
		t.Error(r)
	}
	do(t, c, "sandbox", "delete", "box")

	// Its root can remount, but cannot write to what is read-only.
	do(t, c, "drive", "snapshot", "project", "v1")
	do(t, c, "volume", "create", "shelf", "--size", "16M")
	do(t, c, "sandbox", "create", "writer", "--image", "tools", "--volume", "shelf=/volume")
	do(t, c, "sandbox", "delete", "writer")
	do(t, c, "sandbox", "create", "reader", "--nested", "--image", "tools", "--drive", "project@v1=/drive", "--volume", "shelf=/volume:ro")
	wantOutput(t, c, "reader", "for d in /drive /volume; do mount -o remount,bind,rw $d; touch $d/new || echo refused; done", "refused refused")
	do(t, c, "sandbox", "delete", "reader")

	// A start without the operator's flag must cost no files.
	create := []string{"sandbox", "create", "kept", "--nested", "--image", "tools", "--storage", "64M", "--if-not-exists"}
	do(t, c, create...)
	do(t, c, "sandbox", "exec", "kept", "echo kept >/file")
	do(t, c, "down")
	do(t, c, "up", "--detach", "--allow-nested=false")
	refuses(t, c, "--allow-nested", create...)
	do(t, c, "down")
	do(t, c, "up", "--detach", "--allow-nested")
	c.Eventually("the sandbox to run", func() bool { return c.Run("sandbox", "exec", "kept", "cat /file").Stdout == "kept\n" })
}
