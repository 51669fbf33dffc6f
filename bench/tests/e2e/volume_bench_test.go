package e2e

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"agentdrive/bench/cluster"
	"agentdrive/volumes/attach"
)

// BenchmarkVolume reports the time from `volume attach` to a mounted ext4, and the
// peak memory of the volume's daemon under random writes all over 10 GiB.
func BenchmarkVolume(b *testing.B) {
	c := cluster.Start(b, cluster.Options{Bin: binary})
	dir := filepath.Join(c.Root, "mnt")
	c.Do("volume", "create", "v", "--size", "10GiB")
	var millis []float64
	for range 10 {
		start := time.Now()
		c.Do("volume", "attach", "v", dir)
		millis = append(millis, time.Since(start).Seconds()*1000)
		c.Do("volume", "detach", "v")
	}
	b.ReportMetric(millis[0], "first-attach-ms")
	slices.Sort(millis[1:])
	b.ReportMetric(millis[5], "attach-ms")

	var attached attach.Attachment
	if err := json.Unmarshal([]byte(c.Do("volume", "attach", "v", "--raw", "--json")), &attached); err != nil {
		b.Fatal(err)
	}
	fio := cluster.Exec(b.Context(), c.Root, 10*time.Minute, nil, "fio", "--name=random", "--filename="+attached.Device,
		"--rw=randwrite", "--bs=4k", "--direct=1", "--ioengine=libaio", "--iodepth=16", "--io_size=1g", "--end_fsync=1")
	if fio.Code != 0 {
		b.Fatal(fio)
	}
	daemon, err := procfs.NewProc(attached.Pid)
	if err != nil {
		b.Fatal(err)
	}
	status, err := daemon.NewStatus()
	if err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(status.VmHWM)/(1<<20), "daemon-MiB")
	c.Do("volume", "detach", "v")
}
