//go:build long

package clients

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
	"agentdrive/bench/internal/platform"
)

func evaluationCluster(t *testing.T) *cluster.Cluster {
	cluster.Need(t, "buildah", "mkfs.erofs", "busybox")
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	c.Up()
	c.WaitFor("healthy")
	const smallImage = `mkdir -p root/bin root/tmp; cp "$(command -v busybox)" root/bin; root/bin/busybox --install root/bin; rm root/bin/tar
		mkdir root/etc; echo root:x:0:0::/:/bin/bash >root/etc/passwd; echo root:x:0: >root/etc/group
		cp -L --parents /bin/{bash,tar} $(ldd /bin/{bash,tar} | grep -o '/lib[^ ]*' | sort -u) root; tar -C root -cf layer.tar .
		echo '{"os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:'$(sha256sum <layer.tar | cut -c-64)'"]}}' >config.json
		echo '[{"Config":"config.json","Layers":["layer.tar"]}]' >manifest.json; tar -cf image.tar *.json layer.tar
		"$0" image import small image.tar --data "$1"`
	if r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, nil, "bash", "-ec", smallImage, bin, c.Data); r.Code != 0 {
		t.Fatal(r)
	}
	return c
}

func wantNoAttemptsLeft(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	if sandboxes, drives := do(t, c, "sandbox", "list"), do(t, c, "drive", "list"); strings.Count(sandboxes, "\n") != 1 || strings.Contains(drives, "project-") {
		t.Errorf("left behind:\n%s%s", sandboxes, drives)
	}
}

// runHarbor runs a script that has Harbor and a new cluster.
func runHarbor(t *testing.T, limit time.Duration, script string) (*cluster.Cluster, cluster.Result) {
	c := evaluationCluster(t)
	harbor := filepath.Dir(pythonWith(t, "testdata/harbor")[0])
	dir := t.TempDir()
	if err := os.Symlink(c.Bin(), dir+"/agentdrive"); err != nil {
		t.Fatal(err)
	}
	env := []string{
		"AGENTDRIVE_DATA=" + c.Data, "BASE=small", "HOME=" + dir, "PATH=" + dir + ":" + harbor + ":" + os.Getenv("PATH"),
		"HARBOR_TELEMETRY=0", "LITELLM_LOCAL_MODEL_COST_MAP=True", "PYTHONDONTWRITEBYTECODE=",
	}
	return c, cluster.Exec(t.Context(), dir, limit, env, "bash", "-ec", script)
}

// Without --force-build, Harbor would wait for longer than this test's limit.
func TestHarborReportsFailedBuild(t *testing.T) {
	_, r := runHarbor(t, 5*time.Minute, `for step in true false; do
			mkdir -p tasks/$step/{environment,tests}; touch tasks/$step/{instruction.md,task.toml,tests/test.sh}
			printf 'FROM small\nRUN %s\nWORKDIR /tmp\n' $step >tasks/$step/environment/Dockerfile
		done
		eval "$(agentdrive env)"
		harbor run --path tasks --env blaxel --agent nop --disable-verification --force-build
		test ! -e jobs/*/true*/exception.txt; cat jobs/*/false*/exception.txt`)
	if r.Code != 0 || !strings.Contains(r.Stdout, "Deployment failed") {
		t.Error(r)
	}
}

func TestHarborGuide(t *testing.T) {
	const results = `cat jobs/*/*/exception.txt | tail -30; echo passed: $(cat jobs/*/*/verifier/reward.txt | grep -cx 1)`
	c, r := runHarbor(t, 30*time.Minute, examples(t, "docs/guide/evaluations.md", "## Jobs")+results)
	if r.Code != 0 || !strings.Contains(r.Stdout, "passed: 100\n") {
		t.Error(r)
	}
	wantNoAttemptsLeft(t, c)
	if snapshots := do(t, c, "drive", "snapshots", "project"); strings.Contains(snapshots, "overlay-") {
		t.Errorf("left behind:\n%s", snapshots)
	}
}

func TestThousandCycles(t *testing.T) {
	c := evaluationCluster(t)
	do(t, c, "drive", "create", "project")
	for name, value := range read[map[string]string](t, c, "env") {
		t.Setenv(name, value)
	}
	client, err := platform.FromEnvironment()
	if err != nil {
		t.Fatal(err)
	}
	create := func(i int) (string, error) {
		return client.CreateLabeled(t.Context(), fmt.Sprint("s", i), "small", 256, map[string]string{"agentdrive-fork": "project=/work"})
	}
	t.Run("killed control plane", func(t *testing.T) {
		pid := c.Status().ControlPlane.Pid
		var burst sync.WaitGroup
		first := make(chan error, 30)
		for i := range cap(first) {
			burst.Go(func() {
				_, err := create(i) // the kill fails most requests, but their sandboxes go on
				first <- err
			})
		}
		if err := <-first; err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		burst.Wait()
		http.DefaultClient.CloseIdleConnections()
		c.Eventually("the starts", func() bool { return !strings.Contains(do(t, c, "sandbox", "list"), "DEPLOYING") })
		for _, s := range read[struct{ Sandboxes []struct{ Name string } }](t, c, "sandbox", "list").Sandboxes {
			do(t, c, "sandbox", "exec", s.Name, "grep -q ' /work ' /proc/mounts && mkdir /work/own")
		}
		do(t, c, "sandbox", "delete", "--label", "agentdrive-fork=project=/work")
		wantNoAttemptsLeft(t, c)
	})
	var cycles errgroup.Group
	cycles.SetLimit(50)
	for i := range 1000 {
		cycles.Go(func() error {
			url, err := create(i)
			if err != nil {
				return err
			}
			err = client.Run(t.Context(), url, "mkdir /work/own && echo result >/work/own/file")
			return errors.Join(err, client.Delete(t.Context(), fmt.Sprint("/sandboxes/s", i)))
		})
	}
	if err := cycles.Wait(); err != nil {
		t.Error(err)
	}
	wantNoAttemptsLeft(t, c)
}
