//go:build long

package clients

import (
	"crypto/rand"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"agentdrive/bench/cluster"
)

// startDatasetBucket runs MinIO on loopback, with the versioned bucket "datasets", and points the environment at it.
func startDatasetBucket(t *testing.T, c *cluster.Cluster, password string) *minio.Client {
	const address, user = "127.0.0.1:19000", "tester"
	dir := t.TempDir()
	server := exec.Command("minio", "server", "--quiet", "--address", address, "--certs-dir", dir+"/certs", dir+"/data")
	server.Env = []string{"HOME=" + dir, "MINIO_ROOT_USER=" + user, "MINIO_ROOT_PASSWORD=" + password, "MINIO_BROWSER=off", "MINIO_UPDATE=off"}
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // the signal comes when this thread ends
	must(t, server.Start())
	t.Cleanup(func() { _, _ = server.Process.Kill(), server.Wait() })
	s3, err := minio.New(address, &minio.Options{Creds: credentials.NewStaticV4(user, password, "")})
	must(t, err)
	c.Eventually("MinIO", func() bool { return s3.MakeBucket(t.Context(), "datasets", minio.MakeBucketOptions{}) == nil })
	must(t, s3.EnableVersioning(t.Context(), "datasets"))
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL_S3": "http://" + address, "AWS_ACCESS_KEY_ID": user, "AWS_SECRET_ACCESS_KEY": password,
		"AWS_SESSION_TOKEN": "", "AWS_SHARED_CREDENTIALS_FILE": dir + "/none", "AWS_CONFIG_FILE": dir + "/none",
	} {
		t.Setenv(name, value)
	}
	return s3
}

// The example of docs/guide/buckets.md: two sandboxes fork an imported Parquet dataset, read it with
// pyarrow and write a result each. One result is pushed.
func TestSandboxesForkBucket(t *testing.T) {
	cluster.Need(t, "minio")
	script := pythonWith(t, "testdata/pyarrow")
	onHost := func(args ...string) string {
		t.Helper()
		r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, nil, args...)
		if r.Code != 0 {
			t.Fatal(r)
		}
		return strings.TrimSpace(r.Stdout)
	}
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	password, local := rand.Text(), t.TempDir()
	s3 := startDatasetBucket(t, c, password)
	onHost(append(script, "generate", local)...)
	var keys []string
	must(t, fs.WalkDir(os.DirFS(local), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			keys = append(keys, "taxi/"+name)
			_, err = s3.FPutObject(t.Context(), "datasets", "taxi/"+name, filepath.Join(local, name), minio.PutObjectOptions{})
		}
		return err
	}))
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	do(t, c, "drive", "create", "tools")
	onHost("cp", "-r", sandboxPackages(t, "testdata/pyarrow")+"/pyarrow", script[1], c.Mount("tools", "tools"))

	do(t, c, "drive", "import", "data", "s3://datasets/taxi")
	const sums, maxima = "59999700000 59999900000 60000100000", "599997 599998 599999"
	for _, agent := range []struct{ name, function, want string }{{"red", "sum", sums}, {"green", "max", maxima}} {
		do(t, c, "sandbox", "create", agent.name, "--memory", "1024", "--drive", "tools=/tools", "--drive-fork", "data=/data")
		wantOutput(t, c, agent.name, "python3 /tools/main.py aggregate /data "+agent.function, agent.want)
		const everything = "env; cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline /proc/mounts 2>/dev/null; true"
		if seen := do(t, c, "sandbox", "exec", agent.name, everything); strings.Contains(seen, password) || !strings.Contains(seen, "/data") {
			t.Errorf("sandbox %s has the bucket's credentials, or lacks its drive:\n%s", agent.name, seen)
		}
	}
	apiKeyHasNoBucket(t, c, password)

	do(t, c, "drive", "push", "data-red", "--path", "/results")
	const result = "results/fares.parquet"
	must(t, s3.FGetObject(t.Context(), "datasets", "taxi/"+result, filepath.Join(local, result), minio.GetObjectOptions{}))
	if got := onHost(append(script, "show", local)...); got != sums {
		t.Errorf("the pushed result is %q, want %q", got, sums)
	}
	refuses(t, c, "the push has conflicts", "drive", "push", "data-green")
	var versions []string
	for object := range s3.ListObjectsIter(t.Context(), "datasets", minio.ListObjectsOptions{Recursive: true, WithVersions: true}) {
		must(t, object.Err)
		versions = append(versions, object.Key)
	}
	if want := append([]string{"taxi/" + result}, keys...); !slices.Equal(versions, want) {
		t.Errorf("the bucket has the versions %q, want %q", versions, want)
	}

	do(t, c, "drive", "refresh", "data")
	do(t, c, "drive", "update", "data-red")
	do(t, c, "drive", "update", "data-green", "--theirs")
	wantOutput(t, c, "green", "python3 /tools/main.py show /data", sums)
}

// apiKeyHasNoBucket uses the key of the workspace's administrator, which can do more than any other API key.
func apiKeyHasNoBucket(t *testing.T, c *cluster.Cluster, password string) {
	env := read[map[string]string](t, c, "env")
	l, key := newLaptop(t, c, env), testAccount{key: env["BL_API_KEY"]}.exports()
	l.refused(key, 6, "needs the cluster key", "drive import other s3://datasets/taxi", "drive refresh data", "drive push data-red", "drive detach data")
	l.want(key+"agentdrive drive get data", "Read-only mirror of a bucket")
	l.want(key+"agentdrive drive get data-red", "of the drive and its relatives are only in that bucket")

	r := l.run(key + `agentdrive env; agentdrive drive list --json; agentdrive sandbox list --json
for drive in data data-red; do agentdrive drive get $drive --json; agentdrive drive snapshots $drive --json; done`)
	if r.Code != 0 {
		t.Fatal(r)
	}
	seen := r.Stdout + r.Stderr
	for _, route := range []string{"/drives", "/drives/data", "/drives/data-red", "/sandboxes/red"} {
		reply := fetchObject(t, "GET", env["BL_API_URL"]+route, env["BL_API_KEY"])
		seen += reply
		if !strings.HasPrefix(reply, "200") {
			t.Errorf("%s: %s", route, reply)
		}
	}
	if strings.Contains(seen, password) || strings.Contains(seen, "s3://datasets") {
		t.Errorf("an API key sees the bucket's credentials or its name:\n%s", seen)
	}
}
