//go:build long

package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"agentdrive/bench/cluster"
	"agentdrive/metaserver/metaclient"
)

// TestStores runs one suite against each store, all from one cluster.
func TestStores(t *testing.T) {
	cluster.Need(t)
	server := startMinIO(t)
	c := startWithProfiles(t, 1)
	for name, open := range map[string]func(*testing.T) s3Store{
		"minio": func(t *testing.T) s3Store {
			return newS3Store(t, minioAddress, server.newBucket(t, "on-minio", true).name, minioUser, minioPassword)
		},
		"seaweedfs": func(t *testing.T) s3Store { return startSeaweedFS(t, c, "weed") },
		"seaweedfs-versions": func(t *testing.T) s3Store {
			s := startSeaweedFS(t, c, "weed-versions")
			noError(t, s.EnableVersioning(t.Context(), s.bucket))
			return s
		},
		"agentdrive": func(t *testing.T) s3Store { return startOwnStore(t, c) },
	} {
		t.Run(name, func(t *testing.T) {
			s := open(t)
			t.Run("pages", func(t *testing.T) { importSeveralPages(t, c, s) })
			t.Run("job", func(t *testing.T) { pushJobOutput(t, c, s) })
			t.Run("random", func(t *testing.T) {
				seed := cmp.Or(*randomSeed, 1+rand.Uint64N(1<<32))
				t.Logf("repeat with -random.seed=%d", seed)
				pushAtRandom(t, c, s, seed, 60**randomRounds)
			})
		})
	}
}

func startSeaweedFS(t *testing.T, c *cluster.Cluster, bucket string) s3Store {
	server := exec.Command("weed", "server", "-dir", ".", "-ip", "127.0.0.1", "-master.telemetry=false", "-s3", "-volume.max", "60",
		"-master.volumeSizeLimitMB", "64", "-filer.localSocket", "filer.sock", "-s3.localSocket", "s3.sock")
	server.Dir, server.SysProcAttr = t.TempDir(), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	server.Env = []string{"HOME=" + server.Dir, "AWS_ACCESS_KEY_ID=weed", "AWS_SECRET_ACCESS_KEY=" + minioPassword}
	noError(t, server.Start())
	t.Cleanup(func() { _, _ = server.Process.Kill(), server.Wait() })
	s := newS3Store(t, "127.0.0.1:8333", bucket, "weed", minioPassword)
	c.Eventually("SeaweedFS answers", func() bool { return s.MakeBucket(t.Context(), bucket, minio.MakeBucketOptions{}) == nil })
	return s
}

func importSeveralPages(t *testing.T, c *cluster.Cluster, s s3Store) {
	name := s.bucket + "-pages"
	s.put(t, name+"/train.csv", "text")
	s.put(t, name+"/train_$folder$", "")
	wantTree(t, s.importAndFork(c, name), map[string]string{"train.csv": "text", "train/": ""})
	var writers sync.WaitGroup
	for writer := range 10 {
		writers.Go(func() {
			for i := range 105 {
				s.put(t, fmt.Sprintf("%s/train/%d-%d", name, writer, i), "row")
			}
		})
	}
	writers.Wait()
	wantOutput(t, c.Run("drive", "refresh", name), "1050 added, 0 modified, 0 removed")
	wantOutput(t, c.Run("drive", "refresh", name), " 0 added, 0 modified, 0 removed")
	wantText(t, "train.csv", c.Do("cat", name+":/train.csv"), "text")
}

func pushJobOutput(t *testing.T, c *cluster.Cluster, s s3Store) {
	name := s.bucket + "-job"
	s.put(t, name+"/old/part", "old")
	s.put(t, name+"/old/_SUCCESS", "")
	s.put(t, name+"/marked/", "")
	p := &pushCase{t: t, c: c, fork: name + "-try", dir: s.importAndFork(c, name)}
	s.put(t, name+"/marked/theirs", "kept")
	p.sh(`rm -r old marked; echo '*.csv' >.gitignore; printf 1 >result.csv; for f in part-2 part-1 manifest _SUCCESS; do sleep 0.02; echo >$f; done`)
	var order []string
	s.relay.onWrite(func(r *http.Request, forward func()) {
		if !strings.HasSuffix(r.URL.Path, "/") { // some stores show each directory as a folder marker
			order = append(order, strings.TrimPrefix(r.URL.Path, "/"+s.bucket+"/"+name+"/"))
		}
		forward()
	})
	wantOutput(t, p.run("--gitignore", "--delete"), "5 added")
	s.relay.onWrite(nil)
	wantText(t, "the order", strings.Join(order, " "), ".gitignore part-2 part-1 manifest _SUCCESS old/_SUCCESS old/part")
	p.sh(`: >.gitignore`)
	write(t, p.dir+"/large", twoParts)
	wantOutput(t, p.run("--gitignore", "--delete"), "2 added, 1 modified, 0 deleted")
	if s.get(t, name+"/large") != twoParts || s.get(t, name+"/result.csv") != "1" || s.get(t, name+"/marked/theirs") != "kept" {
		t.Error("the objects differ from the files")
	}
	p.sh(`printf small >large`)
	wantOutput(t, p.run(), "M /large")
	c.Do("drive", "refresh", name)
	c.Do("drive", "update", p.fork, "--theirs")
	c.Do("drive", "detach", name)
	wantText(t, "a detached file", c.Do("cat", name+":/large"), "small")
}

func TestBucketAccess(t *testing.T) {
	cluster.Need(t)
	b := startMinIO(t).newBucket(t, "lake", false)
	c := startWithProfiles(t, 1)
	s := newS3Store(t, minioAddress, b.name, minioUser, minioPassword)
	b.put(t, "data/a", "text")
	dir, file := s.importAndFork(c, "data"), os.Getenv("AWS_SHARED_CREDENTIALS_FILE")

	valid := read(t, file)
	write(t, file, strings.ReplaceAll(valid, minioUser, "revoked"))
	c.Eventually("status names the bucket and its error", func() bool {
		r := c.Run("status")
		return r.Code != 0 && strings.Contains(r.Stdout, "cannot read s3://lake/data at "+s.relay.URL) && strings.Contains(r.Stdout, "Access Key")
	})
	if _, err := os.ReadFile(dir + "/a"); !errors.Is(err, syscall.EIO) {
		t.Errorf("a read with a refused key: %v", err)
	}
	for _, command := range [][]string{{"fsck"}, {"drive", "detach", "data"}, {"backup", t.TempDir(), "--include-buckets"}} {
		if r := c.Run(command...); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "credentials") || strings.Contains(r.Stdout, "vanished") {
			t.Errorf("want a failure that blames the credentials: %v", r)
		}
	}
	write(t, file, valid)
	wantText(t, "the file with the new key", read(t, dir+"/a"), "text")
	c.WaitFor("healthy")

	noError(t, b.SetBucketPolicy(t.Context(), b.name, `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
		"Action": ["s3:GetObject", "s3:ListBucket"], "Resource": ["arn:aws:s3:::lake", "arn:aws:s3:::lake/*"]}]}`))
	c.Do("drive", "import", "public", b.url("data"), "--endpoint", s.relay.URL, "--no-sign-request")
	wantText(t, "a public file", c.Do("cat", "public:/a"), "text")

	// A detach whose command has ended after the copy.
	cfg := catalogConfig(t, c)
	client, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	noError(t, err)
	defer client.Close()
	noError(t, client.SetCopying(t.Context(), "data", true))
	c.Eventually("the copy", func() bool { r, err := client.Source(t.Context(), "data", true); return err == nil && r.Bytes == 0 })
	write(t, dir+"/a", "edited")
	wantFailure(t, c.Run("drive", "push", "data-try"), "--cancel")
	c.Do("drive", "detach", "data", "--cancel")
	wantFailure(t, c.Run("drive", "detach", "data", "--cancel"), "no detach")
	c.Do("drive", "refresh", "data")
	c.Do("drive", "update", "data-try")
	wantOutput(t, c.Run("drive", "push", "data-try"), "M /a")
}

func TestDetachThatDoesNotFit(t *testing.T) {
	cluster.Need(t)
	c := startWithProfiles(t, 3)
	var disk syscall.Statfs_t
	noError(t, syscall.Statfs(c.Data, &disk))
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "<ListBucketResult><Contents><Key>huge</Key><ETag>1</ETag><Size>%d</Size></Contents></ListBucketResult>", disk.Bavail*uint64(disk.Bsize))
	}))
	defer store.Close()
	c.Do("drive", "import", "huge", "s3://huge", "--endpoint", store.URL, "--no-sign-request")
	wantFailure(t, c.Run("drive", "detach", "huge"), "does not fit")
	c.Do("drive", "refresh", "huge")

	// The check names a chunk server that hangs, and waits for a server that restarts.
	server := c.Server(cluster.Chunk, 1)
	c.Signal(server, syscall.SIGSTOP)
	wantFailure(t, c.Run("drive", "detach", "huge"), "does not report its free space")
	restart := c.Kill(server)
	detached := make(chan cluster.Result)
	go func() { detached <- c.Run("drive", "detach", "huge") }()
	time.Sleep(2 * time.Second)
	restart()
	wantFailure(t, <-detached, "does not fit")
}
