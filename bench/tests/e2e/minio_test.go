//go:build long

package e2e

import (
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const minioAddress, minioUser, minioPassword = "127.0.0.1:19000", "tester", "not-a-secret"

// minioServer is an S3 service on loopback.
type minioServer struct {
	*minio.Client
	t       testing.TB
	dir     string
	process *exec.Cmd
}

// startMinIO serves the bucket "backups", and points the environment at it.
func startMinIO(t testing.TB) *minioServer {
	t.Setenv("PATH", os.Getenv("PATH")+":"+strings.TrimSpace(must(t, ".", "realpath", "-m", "../../../bin/tools")))
	s := &minioServer{t: t, dir: t.TempDir()}
	s.start()
	t.Cleanup(s.stop)
	var err error
	if s.Client, err = minio.New(minioAddress, &minio.Options{Creds: credentials.NewStaticV4(minioUser, minioPassword, "")}); err == nil {
		err = s.MakeBucket(t.Context(), "backups", minio.MakeBucketOptions{})
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL_S3": "http://" + minioAddress, "AWS_ACCESS_KEY_ID": minioUser, "AWS_SECRET_ACCESS_KEY": minioPassword,
		"AWS_SESSION_TOKEN": "", "AWS_SHARED_CREDENTIALS_FILE": s.dir + "/none", "AWS_CONFIG_FILE": s.dir + "/none",
	} {
		t.Setenv(name, value)
	}
	return s
}

func (s *minioServer) start() {
	server := exec.Command("minio", "server", "--quiet", "--address", minioAddress, "--certs-dir", s.dir+"/certs", s.dir+"/data")
	server.Env = []string{"HOME=" + s.dir, "MINIO_ROOT_USER=" + minioUser, "MINIO_ROOT_PASSWORD=" + minioPassword, "MINIO_BROWSER=off", "MINIO_UPDATE=off"}
	server.Env = append(server.Env, "MINIO_KMS_SECRET_KEY=test:"+strings.Repeat("A", 43)+"=")
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		s.t.Fatalf("%v; `make test-long` installs it", err)
	}
	s.process = server
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		if r, err := http.Get("http://" + minioAddress + "/minio/health/cluster"); err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK {
			return
		}
	}
	s.stop()
	s.t.Fatal("MinIO does not become ready")
}

func (s *minioServer) stop() { _, _ = s.process.Process.Kill(), s.process.Wait() }

func (s *minioServer) objects(prefix string) (list []minio.ObjectInfo) {
	for object := range s.ListObjects(s.t.Context(), "backups", minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		if object.Err != nil {
			s.t.Fatal(object.Err)
		}
		list = append(list, object)
	}
	return list
}

// versions counts the versions and delete markers below a prefix.
func (s *minioServer) versions(prefix string) (n int) {
	for object := range s.ListObjects(s.t.Context(), "backups", minio.ListObjectsOptions{Prefix: prefix, Recursive: true, WithVersions: true}) {
		noError(s.t, object.Err)
		n++
	}
	return n
}
