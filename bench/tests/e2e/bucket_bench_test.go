//go:build long

package e2e

import (
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
)

var bucketObjects = flag.Int("bucket.objects", 100_000, "how many objects BenchmarkBucket imports")

// BenchmarkBucket compares an imported bucket with rclone. Run it with -benchtime 1x.
func BenchmarkBucket(b *testing.B) {
	s3, proxy := startMinIO(b), startS3Proxy(b)
	for name, value := range map[string]string{
		"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": os.Getenv("AWS_ENDPOINT_URL_S3"), "ACCESS_KEY_ID": minioUser, "SECRET_ACCESS_KEY": minioPassword,
	} {
		b.Setenv("RCLONE_CONFIG_STORE_"+name, value)
	}
	b.Setenv("RCLONE_CONFIG", b.TempDir()+"/none")
	b.Setenv("AWS_CA_BUNDLE", "") // rclone 1.60 cannot start with one
	c := cluster.Start(b, cluster.Options{Bin: binary, Nodes: 1})
	benchmarkBucketReads(b, c, s3.newBucket(b, "large", true), proxy)
	benchmarkImport(b, c, s3.newBucket(b, "many", true), proxy)
}

func secondsOf(work func()) float64 {
	began := time.Now()
	work()
	return time.Since(began).Seconds()
}

func benchmarkImport(b *testing.B, c *cluster.Cluster, bucket userBucket, proxy *s3Proxy) {
	nameOf := func(i int) string { return fmt.Sprintf("part%d/%03d/file%d", i*10 / *bucketObjects, i/1000, i) }
	var uploads errgroup.Group
	uploads.SetLimit(16)
	for i := range *bucketObjects {
		uploads.Go(func() error {
			_, err := bucket.PutObject(b.Context(), bucket.name, nameOf(i), strings.NewReader("x"), 1, minio.PutObjectOptions{DisableContentSha256: true})
			return err
		})
	}
	noError(b, uploads.Wait())

	listing := secondsOf(func() { must(b, "/", "rclone", "lsf", "-R", "store:"+bucket.name) })
	c.Do("drive", "create", "empty-files")
	dir := c.Mount("empty-files", "empty-files")
	creating := secondsOf(func() {
		for i := range *bucketObjects {
			if i%1000 == 0 || i%(*bucketObjects/10) == 0 {
				noError(b, os.MkdirAll(filepath.Dir(dir+"/"+nameOf(i)), 0o755))
			}
			noError(b, os.WriteFile(dir+"/"+nameOf(i), nil, 0o644))
		}
		c.Do("sync", dir)
	})
	runImport := func(drive, prefix string) (seconds, memoryMiB float64) {
		pid := c.Spawn(drive, "drive", "import", drive, bucket.url(prefix), "--data", c.Data)
		memoryMiB = peakMiB(pid, func() {
			seconds = secondsOf(func() {
				for anonymousMiB(pid) > 0 {
					time.Sleep(10 * time.Millisecond)
				}
			})
		})
		c.Do("drive", "fork", drive, drive+"-try") // fails unless the import has finished
		return seconds, memoryMiB
	}
	_, tenthMiB := runImport("tenth", "part0")
	importing, allMiB := runImport("all", "")
	b.ReportMetric(importing, "import-s")
	b.ReportMetric(listing, "rclone-lsf-s")
	b.ReportMetric(creating, "create-s")
	b.ReportMetric(allMiB, "importer-MiB")
	b.ReportMetric(tenthMiB, "tenth-importer-MiB")
	b.ReportMetric(importing/(listing+creating), "import/reference")
	b.ReportMetric(allMiB/tenthMiB, "memory/tenth")

	proxy.takeRequests()
	c.Do("drive", "refresh", "all")
	others := 0
	for _, request := range proxy.takeRequests() {
		if !strings.HasPrefix(request, "GET /"+bucket.name+"/?") {
			others++
		}
	}
	b.ReportMetric(float64(others), "refresh-object-requests")
}

func benchmarkBucketReads(b *testing.B, c *cluster.Cluster, bucket userBucket, proxy *s3Proxy) {
	const sizeMiB, rounds, delay = 256, 3, 20 * time.Millisecond
	for i := range rounds {
		_, err := bucket.PutObject(b.Context(), bucket.name, fmt.Sprint(i), io.LimitReader(rand.Reader, sizeMiB*mib), sizeMiB*mib, minio.PutObjectOptions{})
		noError(b, err)
	}
	c.Do("drive", "import", "large", bucket.url(""))
	mountFork := func(name string, flags ...string) string {
		c.Do("drive", "fork", "large", name)
		return c.Mount(name, name, flags...)
	}
	rate := func(dir string, file int) float64 {
		return sizeMiB / secondsOf(func() { must(b, dir, "dd", fmt.Sprint("if=", file), "of=/dev/null", "bs=1M") })
	}

	reference := b.TempDir()
	rclone := exec.Command("rclone", "mount", "--read-only", "--cache-dir", b.TempDir(), "store:"+bucket.name, reference)
	rclone.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	noError(b, rclone.Start())
	defer func() { _, _ = rclone.Process.Signal(syscall.SIGTERM), rclone.Wait() }() // it unmounts
	c.Eventually("rclone's mount", func() bool { _, err := os.Stat(reference + "/0"); return err == nil })

	proxy.intercept(func(*http.Request) { time.Sleep(delay) })
	defer proxy.intercept(nil)
	var ours, theirs []float64
	cold := mountFork("cold")
	for i := range rounds {
		ours, theirs = append(ours, rate(cold, i)), append(theirs, rate(reference, i))
	}
	for i := range rounds { // ReportMetric keeps one value, and a result line for each round also gives the spread
		fmt.Printf("%s 1 %.1f read-MiB/s %.1f rclone-read-MiB/s\n", b.Name(), ours[i], theirs[i])
	}
	b.ReportMetric(median(ours)/median(theirs), "read/rclone")

	rate(mountFork("first", "--cache-size", "1G"), 0)
	second := mountFork("second", "--cache-size", "1G")
	proxy.takeRequests()
	rate(second, 0)
	b.ReportMetric(float64(len(proxy.takeRequests())), "second-fork-requests")
}
