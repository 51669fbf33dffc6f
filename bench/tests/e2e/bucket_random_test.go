package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/bench/cluster"
)

// s3Relay passes requests on to a store.
type s3Relay struct {
	*httptest.Server
	mu          sync.Mutex // held during each write
	aroundWrite func(r *http.Request, forward func())
}

func newS3Relay(t *testing.T, address string) *s3Relay {
	relay, next := new(s3Relay), httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	relay.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "PUT" || r.Method == "DELETE" {
			relay.mu.Lock()
			defer relay.mu.Unlock()
			if relay.aroundWrite != nil && !strings.Contains(r.URL.Path, "push-probe") {
				relay.aroundWrite(r, func() { next.ServeHTTP(w, r) })
				return
			}
		}
		next.ServeHTTP(w, r)
	}))
	t.Cleanup(relay.Close)
	return relay
}

// onWrite sets the function that handles the writes of files. It first waits for a write in progress.
func (s *s3Relay) onWrite(around func(r *http.Request, forward func())) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.aroundWrite = around
}

// s3Store is a bucket that the cluster reaches through a relay, with the profile of the bucket's name.
type s3Store struct {
	*minio.Client
	bucket string
	relay  *s3Relay
}

// startWithProfiles starts a cluster whose variables name no usable service.
func startWithProfiles(t *testing.T, nodes int) *cluster.Cluster {
	dir := t.TempDir()
	write(t, dir+"/credentials", "")
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "other", "AWS_SECRET_ACCESS_KEY": "other",
		"AWS_SHARED_CREDENTIALS_FILE": dir + "/credentials", "AWS_CONFIG_FILE": dir + "/config",
	} {
		t.Setenv(name, value)
	}
	return start(t, nodes)
}

func newS3Store(t *testing.T, address, bucket, key, secret string) s3Store {
	client, err := minio.New(address, &minio.Options{Creds: credentials.NewStaticV4(key, secret, ""), Region: "us-east-1"})
	noError(t, err)
	s, file := s3Store{client, bucket, newS3Relay(t, address)}, os.Getenv("AWS_SHARED_CREDENTIALS_FILE")
	write(t, file, read(t, file)+fmt.Sprintf("[%s]\naws_access_key_id = %s\naws_secret_access_key = %s\nendpoint_url = %s\n", bucket, key, secret, s.relay.URL))
	return s
}

// startOwnStore serves the drive "demo" through the cluster's own S3 endpoint.
func startOwnStore(t *testing.T, c *cluster.Cluster) s3Store {
	const address = "127.0.0.1:19100"
	pid := c.Spawn("s3", "s3", "--data", c.Data, "--listen", address)
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGTERM); c.Gone(pid) })
	var key struct {
		Access string `json:"access_key_id"`
		Secret string `json:"secret_access_key"`
	}
	noError(t, json.Unmarshal([]byte(c.Do("drive", "s3-key", "demo", "--endpoint", "http://"+address, "--json")), &key))
	s := newS3Store(t, address, "demo", key.Access, key.Secret)
	c.Eventually("the endpoint answers", func() bool { ok, _ := s.BucketExists(t.Context(), s.bucket); return ok })
	return s
}

func (s s3Store) put(t *testing.T, key, content string) {
	if _, err := s.PutObject(t.Context(), s.bucket, key, strings.NewReader(content), int64(len(content)), minio.PutObjectOptions{DisableContentSha256: true}); err != nil {
		t.Errorf("%s: %v", key, err)
	}
}

// get returns "" for a missing object.
func (s s3Store) get(t *testing.T, key string) string {
	object, err := s.GetObject(t.Context(), s.bucket, key, minio.GetObjectOptions{})
	noError(t, err)
	defer object.Close()
	content, err := io.ReadAll(object)
	if minio.ToErrorResponse(err).Code != minio.NoSuchKey {
		noError(t, err)
	}
	return string(content)
}

// importAndFork imports a prefix as a drive of that name, and mounts its fork NAME-try.
func (s s3Store) importAndFork(c *cluster.Cluster, name string) (dir string) {
	c.Do("drive", "import", name, "s3://"+s.bucket+"/"+name, "--profile", s.bucket)
	c.Do("drive", "fork", name, name+"-try")
	return c.Mount(name+"-try", name)
}

func TestPushesBesideAColleague(t *testing.T) {
	cluster.Need(t)
	c := startWithProfiles(t, 1)
	pushAtRandom(t, c, startOwnStore(t, c), 1, 40)
}

// sharedBucket is a bucket that a fork and a colleague both change. Each content is written only once.
type sharedBucket struct {
	*rand.Rand
	t         *testing.T
	c         *cluster.Cluster
	store     s3Store
	name, dir string
	theirs    map[string]string // the colleague's objects that the fork has not knowingly replaced
	unpushed  map[string]string // what the fork has written since its last push or update
}

// pushAtRandom checks that no push loses a colleague's object, and that a successful push has stored the fork's edits.
func pushAtRandom(t *testing.T, c *cluster.Cluster, store s3Store, seed uint64, steps int) {
	b := &sharedBucket{
		Rand: rand.New(rand.NewPCG(seed, 0)), t: t, c: c, store: store, name: fmt.Sprint(store.bucket, "-", seed),
		theirs: map[string]string{}, unpushed: map[string]string{},
	}
	for _, file := range []string{"0", "1", "2"} {
		b.changeObject(file)
	}
	b.dir = store.importAndFork(c, b.name)
	refresh := func() { t.Log(c.Do("drive", "refresh", b.name)) }
	update := func() { t.Log(c.Do("drive", "update", b.name+"-try", "--theirs")); clear(b.unpushed) }
	actions := []func(){
		b.edit, b.edit, b.edit, b.edit, b.push, b.push, b.push, refresh, update, func() { refresh(); update() }, func() { b.changeObject(b.anyFile()) },
	}
	for range steps {
		actions[b.IntN(len(actions))]()
	}
	refresh()
	update()
	c.Do("drive", "push", b.name+"-try", "--delete")
	b.wantObjects(b.theirs)
}

func (b *sharedBucket) anyFile() string { return fmt.Sprint(b.IntN(6)) }

func (b *sharedBucket) wantObjects(want map[string]string) {
	for file, content := range want {
		if got := b.store.get(b.t, b.name+"/"+file); got != content {
			b.t.Fatalf("%s/%s has %q, want %q", b.name, file, got, content)
		}
	}
}

func (b *sharedBucket) changeObject(file string) {
	delete(b.unpushed, file)
	if b.IntN(4) > 0 {
		b.theirs[file] = fmt.Sprint("theirs ", b.Uint32())
		b.store.put(b.t, b.name+"/"+file, b.theirs[file])
	} else {
		delete(b.theirs, file)
		noError(b.t, b.store.RemoveObject(b.t.Context(), b.store.bucket, b.name+"/"+file, minio.RemoveObjectOptions{}))
	}
	b.t.Logf("the colleague sets %s to %q", file, b.theirs[file])
}

func (b *sharedBucket) edit() {
	file := b.anyFile()
	if seen, err := os.ReadFile(b.dir + "/" + file); err == nil && string(seen) == b.theirs[file] {
		delete(b.theirs, file)
	}
	if b.IntN(4) > 0 {
		b.unpushed[file] = fmt.Sprint("ours ", b.Uint32())
		write(b.t, b.dir+"/"+file, b.unpushed[file])
	} else {
		delete(b.unpushed, file)
		noError(b.t, os.RemoveAll(b.dir+"/"+file))
	}
	b.t.Logf("the fork sets %s to %q", file, b.unpushed[file])
}

// push runs a push that each of its writes may kill, or that the colleague may overtake.
func (b *sharedBucket) push() {
	ctx, kill := context.WithCancel(b.t.Context())
	defer kill()
	args, excluded := []string{"drive", "push", b.name + "-try", "--data", b.c.Data, fmt.Sprint("--delete=", b.IntN(3) > 0)}, ""
	if b.IntN(4) == 0 {
		excluded = b.anyFile()
		args = append(args, "--exclude", excluded)
	}
	ended := make(chan struct{})
	b.store.relay.onWrite(func(r *http.Request, forward func()) {
		const killBefore, killAfter, overtake = 0, 1, 2
		fault := b.IntN(8)
		b.t.Logf("%s %s with fault %d", r.Method, r.URL.Path, fault)
		if fault == overtake && r.Method == "PUT" { // some stores ignore the condition of a deletion
			b.changeObject(filepath.Base(r.URL.Path))
		}
		if fault != killBefore {
			forward() // the reply stays in the relay's buffer
		}
		if fault <= killAfter {
			kill()
			<-ended
		}
	})
	output, err := exec.CommandContext(ctx, binary, args...).CombinedOutput()
	close(ended)
	b.store.relay.onWrite(nil)
	b.t.Logf("push %s: %v\n%s", args[5:], err, output)
	b.wantObjects(b.theirs)
	if err == nil {
		delete(b.unpushed, excluded)
		b.wantObjects(b.unpushed)
		clear(b.unpushed)
	} else if ctx.Err() == nil && !strings.Contains(string(output), "the push has conflicts") {
		b.t.Fatal("the push has failed without a conflict")
	}
}
