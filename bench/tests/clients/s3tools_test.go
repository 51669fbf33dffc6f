package clients

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// rcloneScript runs in a mount of the bucket. $1 is an empty directory.
const rcloneScript = `
export RCLONE_CONFIG=/dev/null RCLONE_RETRIES=1 RCLONE_S3_PROVIDER=Other RCLONE_S3_ENDPOINT="$AWS_ENDPOINT_URL"
export RCLONE_S3_ACCESS_KEY_ID="$AWS_ACCESS_KEY_ID" RCLONE_S3_SECRET_ACCESS_KEY="$AWS_SECRET_ACCESS_KEY"
mkdir -p "$1/a/b"; echo one >"$1/a/b/ü +"; : >"$1/empty"; head -c 6M /dev/urandom >"$1/large"
rclone sync --s3-upload-cutoff 5M "$1" :s3:demo/tree
diff -r "$1" tree
rclone check "$1" :s3:demo/tree
echo two >"tree/a/b/ü +"; printf changed | dd of=tree/large conv=notrunc
rclone moveto :s3:demo/tree/empty :s3:demo/tree/moved
rclone sync :s3:demo/tree "$1"
diff -r "$1" tree
echo six >"tree/a/b/ü +"; ln -s "b/ü +" tree/a/link
rclone sync --checksum :s3:demo/tree "$1"
diff -r "$1" tree
rclone delete :s3:demo/tree
test ! -e tree`

// syncScript edits a file that is too large for an MD5 as its ETag, twice within a second.
// $1 is an empty directory, $2 has the settings of `s3-key --format rclone`, and $3 is s3cmd.
const syncScript = `
host=${AWS_ENDPOINT_URL#http://}
echo "$2" >"$1/conf"; mkdir "$1/s3cmd"; truncate -s 65M large
for n in 1 2; do
  echo $n | dd of=large conv=notrunc; echo $n >small; touch -d @1800000000.$n large small
  rclone --config "$1/conf" sync demo:demo "$1/times"
  rclone --config "$1/conf" sync --checksum demo:demo "$1/sums"
  "$3" --config /dev/null --no-ssl --host "$host" --host-bucket "$host" sync s3://demo/ "$1/s3cmd/"
  for copy in times sums s3cmd; do diff -r . "$1/$copy"; done
done`

// TestS3Tools runs boto3, rclone and s3cmd against `agentdrive s3`. Over HTTPS, boto3 sends its checksums as trailers.
func TestS3Tools(t *testing.T) {
	cluster.Need(t, "rclone")
	boto3 := pythonWith(t, "testdata/s3")
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.Start(t, cluster.Options{Bin: bin})
	c.Do("drive", "create", "demo")
	mount, cert := c.Mount("demo", "demo"), loopbackCertificate(t)
	serve := func(address string, flags ...string) string { // the test has its own network namespace
		pid := c.Spawn("s3-"+address, append([]string{"s3", "--data", c.Data, "--listen", address}, flags...)...)
		t.Cleanup(func() { syscall.Kill(pid, syscall.SIGTERM); c.Gone(pid) })
		c.Eventually("the endpoint listens", func() bool {
			conn, err := net.Dial("tcp", address)
			return err == nil && conn.Close() == nil
		})
		return address
	}
	run := func(name, endpoint string, program ...string) {
		script := c.Do("drive", "s3-key", "demo", "--path", "/"+name, "--endpoint", endpoint) + "\n" + `mkdir "$0"; cd "$0"; exec "$@"`
		args := []string{
			"env", "-i", "PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "AWS_EC2_METADATA_DISABLED=true",
			"SSL_CERT_FILE=" + cert, "REQUESTS_CA_BUNDLE=" + cert, "sh", "-ec", script, name,
		}
		if r := cluster.Exec(t.Context(), mount, 3*time.Minute, nil, append(args, program...)...); r.Code != 0 {
			t.Errorf("%s: %s%s", name, r.Stdout, r.Stderr)
		}
	}
	plain := "http://" + serve("127.0.0.1:7402")
	run("boto3", plain, boto3...)
	run("boto3-tls", "https://"+serve("127.0.0.1:7403", "--tls-cert", cert, "--tls-key", cert), boto3...)
	run("rclone", plain, "sh", "-exc", rcloneScript, "rclone", t.TempDir())
	settings := c.Do("drive", "s3-key", "demo", "--path", "/sync", "--endpoint", plain, "--format", "rclone")
	run("sync", plain, "sh", "-exc", syncScript, "sync", t.TempDir(), settings, filepath.Join(filepath.Dir(boto3[0]), "s3cmd"))
	c.Do("fsck")
}

// loopbackCertificate returns a PEM file with httptest's certificate and its key.
func loopbackCertificate(t *testing.T) string {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	key, err := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	text := slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
	)
	file := filepath.Join(t.TempDir(), "loopback.pem")
	if err := cmp.Or(err, os.WriteFile(file, text, 0o600)); err != nil {
		t.Fatal(err)
	}
	return file
}
