//go:build long

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// TestImportedBlocks follows the data of a bucket without versions through reads, an outage, backups and a detach.
func TestImportedBlocks(t *testing.T) {
	cluster.Need(t)
	s3, proxy := startMinIO(t), startS3Proxy(t)
	c, b := start(t, 3), s3.newBucket(t, "data", false)
	tree := map[string]string{"dir/": "", "dir/small": "small", "large": strings.Repeat("0123456789abcde", 600_000), "replaced": "old", "late": "late"}
	for key, content := range tree {
		if key != "dir/" {
			b.put(t, key, content)
		}
	}
	c.Do("drive", "import", "data", b.url(""))
	c.Do("drive", "fork", "data", "try")
	wantOutput(t, c.Run("drive", "get", "try"), "8.6 MiB of the drive and its relatives are only in that bucket")

	mirror, fork := c.Mount("data", "data"), c.Mount("try", "try")
	if err := os.WriteFile(mirror+"/large", nil, 0o644); !errors.Is(err, syscall.EROFS) {
		t.Errorf("a write to the mirror: %v", err)
	}
	wantOutput(t, c.Run("mount", "data", mirror, "--json"), `"mode":"ro"`)
	wantOutput(t, c.Run("mount", "data", mirror, "--read-only"), "already mounted")
	wantFailure(t, c.Run("mount", "data", mirror, "--strict"), "mode ro")
	wantOutput(t, c.Run("mount", "data", mirror+"-again"), "(read-only)")
	token := c.Root + "/token"
	write(t, token, c.Do("token", "create", "try", "--path", "/dir"))
	wantTree(t, c.Mount("try", "subtree", "--token-file", token), map[string]string{"small": "small"})
	must(t, fork, "sh", "-c", "printf X | dd of=large bs=1 seek=5000000 conv=notrunc,fsync")
	wantFailure(t, c.Run("drive", "merge", "try"), "drive push")
	wantFailure(t, c.Run("drive", "detach", "try"), "drive detach data")

	t.Run("token", func(t *testing.T) { tokenHasNoBucket(t, c, b) })
	t.Run("released mount", func(t *testing.T) { readWithRelease(t, c, tree) })
	t.Run("cache", func(t *testing.T) { forksShareTheCache(t, c, proxy, tree["large"]) })

	b.put(t, "replaced", "new")
	if data, err := os.ReadFile(fork + "/replaced"); !errors.Is(err, syscall.EIO) {
		t.Errorf("a replaced object reads as %q, %v", data, err)
	}
	if r := c.Run("status"); !strings.Contains(r.Stdout, "imported") {
		t.Errorf("status right after the failure: %v", r)
	}
	wantFailure(t, c.Run("drive", "detach", "data"), "s3://data/replaced")
	c.Eventually("status names the file", func() bool { return strings.Contains(c.Run("status").Stdout, `drive "data" cannot read "/replaced"`) })
	if r := c.Run("fsck"); r.Code == 0 || !strings.Contains(r.Stdout, `vanished-file: "/replaced"`) || !strings.Contains(r.Stderr, "drive refresh") {
		t.Errorf("fsck does not name the file: %v", r)
	}
	c.Do("drive", "refresh", "data")
	for _, name := range []string{"try", "first", "second"} {
		c.Do("drive", "update", name)
	}
	tree["replaced"] = "new"
	c.WaitFor("healthy")
	c.Do("fsck")

	s3.stop()
	late := make(chan string)
	go func() {
		data, err := os.ReadFile(fork + "/late")
		if err != nil {
			data = []byte(err.Error())
		}
		late <- string(data)
	}()
	proxy.takeRequests()
	c.Eventually("a read meets the outage", func() bool { return len(proxy.takeRequests()) > 0 })
	s3.start()
	if got := <-late; got != "late" {
		t.Errorf("a read during an outage gives %q", got)
	}

	t.Run("backup", func(t *testing.T) { backUpImported(t, c, tree) })

	// The forks' first states keep the version that the bucket has lost, but no file has it.
	c.Do("drive", "detach", "data")
	proxy.wantNoWrites(t)
	s3.stop()
	wantTree(t, c.Mount("second", "detached"), tree)
	if got := read(t, c.Mount("try", "detached-try")+"/large"); got != tree["large"][:5000000]+"X"+tree["large"][5000001:] {
		t.Error("the fork's changed file differs")
	}
	write(t, c.Mount("data", "writable")+"/new", "an ordinary drive")
	s3.start()
	if keys := b.keys(t); !slices.Equal(keys, []string{"dir/small", "large", "late", "replaced"}) {
		t.Errorf("the bucket has %q", keys)
	}
}

// tokenHasNoBucket checks the commands, and the calls that the modified mount of a token's bearer could make.
func tokenHasNoBucket(t *testing.T, c *cluster.Cluster, b userBucket) {
	ctx, address := t.Context(), c.Leader().Address
	token, tokenFile := strings.TrimSpace(c.Do("token", "create", "try")), c.Root+"/whole-token"
	write(t, tokenFile, token)
	t.Setenv("AGENTDRIVE_TOKEN_FILE", tokenFile)
	for _, command := range [][]string{{"import", "stolen", b.url("")}, {"refresh", "data"}, {"push", "try"}, {"detach", "data"}} {
		wantFailure(t, c.Run(slices.Concat([]string{"drive"}, command, []string{"--servers", address})...), "needs the cluster's key")
	}

	claims, server, err := capability.Parse(token)
	noError(t, err)
	client, err := metaclient.New(metaclient.Config{Servers: []string{address}, Network: rpc.TCP{}, Server: server})
	noError(t, err)
	defer client.Close()
	for _, method := range []string{
		meta.CallDriveSource, meta.CallBeginImport, meta.CallPutObjects, meta.CallFinishImport, meta.CallDetach, meta.CallListObjects, meta.CallStatObjects,
		meta.CallSetService, meta.CallSetCopying, meta.CallListPushed, meta.CallRecordPushed,
	} {
		call := &meta.SourceCall{Group: claims.Group, Drive: claims.Drive, Location: b.url("")}
		if err := client.Leader(ctx, claims.Group, method, call, &meta.Empty{}); !errs.Is(err, errs.Refused) || !strings.Contains(err.Error(), "needs the cluster's key") {
			t.Errorf("%s without the cluster key: %v", method, err)
		}
	}

	// A host without the credentials reads the files, and nothing that it receives and keeps has them.
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	host := c.Root + "/token-host"
	dir := c.Mount("try", "token", "--servers", address, "--data", host, "--cache-size", "16M", "--log-level", "debug")
	wantText(t, "an imported file", read(t, dir+"/dir/small"), "small")
	var clusterMap json.RawMessage
	noError(t, client.Leader(ctx, 0, meta.CallMap, &meta.MapCall{}, &clusterMap))
	seen := fmt.Sprint(claims, string(clusterMap), must(t, dir, "getfattr", "-Rdm-", "."))
	c.Do("umount", dir, "--data", host)
	if seen += must(t, host, "find", "-type", "f", "-exec", "cat", "{}", "+"); strings.Contains(seen, minioPassword) {
		t.Error("the token's bearer has the bucket's secret key")
	}

	// No record, log or backup can reveal the credentials, because the servers do not store them.
	if r := cluster.Exec(ctx, c.Data, workLimit, nil, "grep", "-rlF", "-D", "skip", minioPassword, "."); r.Stdout != "" {
		t.Errorf("the cluster stores the bucket's secret key: %v", r)
	}
}

// readWithRelease mounts with the last release, which knows no imported drives.
func readWithRelease(t *testing.T, c *cluster.Cluster, tree map[string]string) {
	released, host := releaseBeforeImports(t), c.Root+"/released-host"
	c.Do("drive", "fork", "data", "released")
	defer c.Do("drive", "delete", "released")
	token := c.Root + "/released-token"
	write(t, token, c.Do("token", "create", "released"))
	run := func(args ...string) cluster.Result {
		return cluster.Exec(t.Context(), c.Root, workLimit, nil, slices.Concat([]string{released}, args, []string{"--data", host})...)
	}
	dir, key := c.Root+"/m/released", c.Data+"/cluster.key"
	mount := func(drive string, flags ...string) cluster.Result {
		return run(append([]string{"mount", drive, dir, "--servers", c.Leader().Address, "--cache-size", "64M"}, flags...)...)
	}
	wantFailure(t, mount("data", "--key", key), "use it read-only")
	for _, args := range [][]string{{"data", "--key", key, "--read-only"}, {"released", "--token-file", token}, {"released", "--key", key}} {
		wantOutput(t, mount(args[0], args[1:]...), "is mounted")
		wantTree(t, dir, tree)
		wantOutput(t, run("umount", dir), "")
	}
}

// An import needs all metadata servers to have cluster version 5.
func TestImportIntoOldCluster(t *testing.T) {
	cluster.Need(t)
	b := startMinIO(t).newBucket(t, "data", true)
	b.put(t, "file", "data")
	c := cluster.Start(t, cluster.Options{Bin: releaseBeforeImports(t), Nodes: 1})
	r := cluster.Exec(t.Context(), c.Root, workLimit, nil, binary, "drive", "import", "data", b.url(""), "--data", c.Data)
	wantFailure(t, r, "needs cluster version 5")
	wantFailure(t, r, "upgrade")
	if r := c.Run("drive", "get", "data"); r.Code == 0 {
		t.Errorf("the refused import has left a drive: %v", r)
	}
}

func forksShareTheCache(t *testing.T, c *cluster.Cluster, proxy *s3Proxy, large string) {
	c.Do("drive", "fork", "data", "first")
	c.Do("drive", "fork", "data", "second")
	c.Do("warm", "first:/large", "--cache-size", "64M")
	proxy.takeRequests()
	for _, fork := range []string{"first", "second"} {
		if read(t, c.Mount(fork, fork, "--cache-size", "64M")+"/large") != large {
			t.Errorf("%s has other bytes", fork)
		}
	}
	if requests := proxy.takeRequests(); len(requests) > 0 {
		t.Errorf("reads of a warm file have sent %q", requests)
	}
}

func backUpImported(t *testing.T, c *cluster.Cluster, tree map[string]string) {
	without, with := t.TempDir(), t.TempDir()
	if r := c.Run("backup", without); r.Code != 0 || !strings.Contains(r.Stderr, "are not in the backup, but only in s3://data") {
		t.Fatalf("the backup does not say what it lacks: %v", r)
	}
	c.Do("restore", without, "--verify-only")
	wantFailure(t, c.Run("restore", without, "--drive", "data", "--to", "copy"), "--include-buckets")
	restored := cluster.Start(t, cluster.Options{Bin: binary, Groups: 2})
	restored.Do("restore", without)
	wantTree(t, restored.Mount("data", "data"), tree)
	wantOutput(t, restored.Run("drive", "refresh", "data"), "0 added, 0 modified, 0 removed")

	c.Do("backup", with, "--include-buckets")
	c.Do("restore", with, "--drive", "data", "--to", "included")
	wantTree(t, c.Mount("included", "included"), tree)
}

// releaseBeforeImports returns the program of that release under the name agentdrive, by which a cluster finds and ends its processes.
func releaseBeforeImports(t *testing.T) string {
	program := t.TempDir() + "/agentdrive"
	must(t, "/", "cp", buildRelease(t, "7a75a471"), program)
	return program
}
