package harness

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/prometheus/procfs"
)

var manyObjects = flag.Int("transfer.objects", 1_000_000, "objects in the largest directory of BenchmarkTransfer")

// BenchmarkTransfer compares the S3 endpoint with a mount. The client is minio-go, on the same host.
func BenchmarkTransfer(b *testing.B) {
	s := newSnapshotBench(b)
	b.Run("objects", s.part(s.largeObjects))
	b.Run("listing", s.part(s.listPages))
	fmt.Println(s.report.Markdown())
}

// withEndpoint calls fn with a client of a new `agentdrive s3`, and returns its peak memory in MiB.
func (s *snapshotBench) withEndpoint(drive string, fn func(*minio.Core)) (peak float64) {
	s.do(func() error {
		var key struct {
			Access string `json:"access_key_id"`
			Secret string `json:"secret_access_key"`
		}
		text, keyErr := output(s.ctx, "", nil, s.cfg.Program, "drive", "s3-key", drive, "--json", "--data", s.cluster.data)
		ctx, stop := context.WithCancel(s.ctx)
		defer stop()
		cmd := command(ctx, s.cfg.Program, "s3", "--json", "--listen", "127.0.0.1:0", "--data", s.cluster.data)
		log, err := cmd.StderrPipe()
		if err := cmp.Or(keyErr, err, json.Unmarshal(text, &key), cmd.Start()); err != nil {
			return err
		}
		defer func() { _, _ = cmd.Process.Signal(syscall.SIGTERM), cmd.Wait() }()
		var started struct{ Address string }
		logErr := json.NewDecoder(log).Decode(&started)
		client, clientErr := minio.NewCore(started.Address, &minio.Options{Creds: credentials.NewStaticV4(key.Access, key.Secret, ""), Region: "auto"})
		process, err := procfs.NewProc(cmd.Process.Pid)
		if err := cmp.Or(logErr, clientErr, err); err != nil {
			return err
		}
		if _, err := client.BucketExists(ctx, drive); err != nil { // opens the session
			return err
		}
		fn(client)
		status, err := process.NewStatus()
		peak = float64(status.VmHWM) / (1 << 20)
		return cmp.Or(s.err, err)
	})
	return peak
}

// cycle repeats its bytes without end.
type cycle []byte

func (c cycle) ReadAt(p []byte, off int64) (n int, _ error) {
	for n < len(p) {
		n += copy(p[n:], c[(off+int64(n))%int64(len(c)):])
	}
	return n, nil
}

// stream copies size bytes in calls of 1 MiB, as fio's sequential jobs do.
func stream(w io.Writer, r io.Reader, size int64) error {
	n, err := io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{r}, make([]byte, 1<<20))
	if err == nil && n != size {
		err = fmt.Errorf("copied %d of %d bytes", n, size)
	}
	return err
}

func (s *snapshotBench) largeObjects() {
	s.table = s.report.addTable("One large object", []string{"256 MiB", "1024 MiB"})
	for range 3 {
		for _, mib := range []int{256, 1024} {
			s.column = fmt.Sprint(mib, " MiB")
			s.largeObject(mib)
		}
	}
}

func (s *snapshotBench) largeObject(mib int) {
	data, size, file := make(cycle, 1<<20), int64(mib)<<20, s.target.dir+"/object"
	rand.Read(data)
	measure := func(name string, step func() error) {
		s.remount() // also empties the page cache
		s.settle()
		s.rate(Metric{Name: name, Unit: "MiB/s"}, mib, step)
	}
	overS3 := func(name string, step func(*minio.Core) error) {
		peak := s.withEndpoint("bench", func(c *minio.Core) { measure("S3: "+name, func() error { return step(c) }) })
		s.record(Metric{Name: "peak memory of the endpoint: " + name, Unit: "MiB", LowerIsBetter: true}, Sample{Value: peak})
	}
	put := func(name string, options minio.PutObjectOptions) {
		overS3(name, func(c *minio.Core) error {
			_, err := c.Client.PutObject(s.ctx, "bench", "object", io.NewSectionReader(data, 0, size), size, options)
			return err
		})
	}
	measure("mount: write + fsync", func() error {
		f, err := os.Create(file)
		return cmp.Or(err, stream(f, io.NewSectionReader(data, 0, size), size), f.Sync(), f.Close())
	})
	put("put", minio.PutObjectOptions{DisableMultipart: true, DisableContentSha256: true})
	put("multipart put", minio.PutObjectOptions{DisableContentSha256: true})
	put("multipart put, signed chunks", minio.PutObjectOptions{})
	measure("mount: read", func() error {
		f, err := os.Open(file)
		return cmp.Or(err, stream(io.Discard, f, size), f.Close())
	})
	overS3("get", func(c *minio.Core) error {
		body, _, _, err := c.GetObject(s.ctx, "bench", "object", minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		return cmp.Or(stream(io.Discard, body, size), body.Close())
	})
	s.do(func() error { return os.Remove(file) })
}

// listPages reads pages that start at different keys of one directory.
func (s *snapshotBench) listPages() {
	counts := []int{10_000, *manyObjects}
	s.growthTable("objects in a directory", counts)
	for _, n := range counts {
		s.do(func() error { return s.fill(fmt.Sprint(n), n, n) })
	}
	for i, n := range slices.Repeat(counts, s.cfg.Runs) {
		s.column = fmt.Sprint(n)
		s.withEndpoint(s.column, func(c *minio.Core) {
			after := 100 + i
			page := func() error {
				after += 30
				list, err := c.ListObjectsV2(s.column, "0/", fmt.Sprint("0/", after), "", "/", 1000)
				if err == nil && len(list.Contents) != 1000 {
					err = fmt.Errorf("a page of %d keys", len(list.Contents))
				}
				return err
			}
			s.settle()
			if i < len(counts) {
				s.elapsed("first page, which sorts the directory", page)
			}
			s.latency("page of 1,000 keys", 0, page)
		})
	}
}
