// Command volumes measures block volumes with fio, beside a loop device with direct
// I/O over a plain file. The file and the clusters' data share one journaled ext4
// image. Every workload runs on a fresh attachment with empty page caches, and the
// table shows medians. It needs root.
//
//	make build && go run ./bench/volumes
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

var (
	program  = flag.String("bin", "bin/agentdrive", "the binary to measure")
	runs     = flag.Int("runs", 3, "runs of each workload")
	duration = flag.Duration("time", 4*time.Second, "length of each random workload")
	soak     = flag.Duration("soak", time.Minute, "length of the random writes for measuring memory")
)

// workloads run in this order on the first 512 MiB.
var workloads = []struct{ name, options string }{
	{"sequential write + flush, MiB/s", "--rw=write --bs=1M --iodepth=4 --end_fsync=1"},
	{"sequential read, MiB/s", "--rw=read --bs=1M --iodepth=4"},
	{"4 KiB random read, depth 16, /s", "--rw=randread --bs=4k --iodepth=16"},
	{"4 KiB random write + fsync, /s", "--rw=randwrite --bs=4k --ioengine=psync --fsync=1"},
	{"4 KiB random write, depth 16, /s", "--rw=randwrite --bs=4k --iodepth=16 --end_fsync=1"},
}

func main() {
	flag.Parse()
	if err := measure(); err != nil {
		log.Fatal(err)
	}
}

// runner runs programs until one fails.
type runner struct{ err error }

func (r *runner) run(args ...string) []byte {
	if r.err != nil {
		return nil
	}
	var stderr strings.Builder
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		r.err = fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return out
}

func cleanUp(args ...string) {
	var r runner
	if r.run(args...); r.err != nil {
		log.Print(r.err)
	}
}

// fio returns operations per second.
func (r *runner) fio(device, options string, limit time.Duration) float64 {
	args := []string{"fio", "--name=job", "--filename=" + device, "--direct=1", "--ioengine=libaio", "--size=512M", "--randrepeat=0", "--output-format=json"}
	if strings.Contains(options, "rand") {
		args = append(args, "--time_based", fmt.Sprintf("--runtime=%dms", limit.Milliseconds()))
	}
	r.run("sh", "-c", "sync && echo 1 >/proc/sys/vm/drop_caches")
	out := r.run(append(args, strings.Fields(options)...)...)
	var report struct {
		Jobs [1]struct{ Read, Write struct{ IOPS float64 } }
	}
	if r.err == nil {
		r.err = json.Unmarshal(out, &report)
	}
	return report.Jobs[0].Read.IOPS + report.Jobs[0].Write.IOPS
}

// onVolume attaches the volume "raw" of a cluster for the duration of use.
func (r *runner) onVolume(data string, use func(device string, pid int)) {
	var a struct {
		Device string
		Pid    int
	}
	if out := r.run(*program, "volume", "attach", "raw", "--raw", "--json", "--data", data); r.err == nil {
		r.err = json.Unmarshal(out, &a)
	}
	use(a.Device, a.Pid)
	r.run(*program, "volume", "detach", "raw", "--data", data)
}

func median(sample func() float64) float64 {
	values := make([]float64, *runs)
	for i := range values {
		values[i] = sample()
	}
	slices.Sort(values)
	return values[len(values)/2]
}

func measure() error {
	if *runs < 1 {
		return errors.New("-runs must be at least 1")
	}
	tmp, err := os.MkdirTemp("", "volumes")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	r, image, dir := new(runner), tmp+"/image", tmp+"/ext4"
	loop := func(file, size string) string {
		r.run("truncate", "-s", size, file)
		return strings.TrimSpace(string(r.run("losetup", "--find", "--show", "--direct-io=on", file)))
	}
	disk := loop(image, "30G")
	defer cleanUp("losetup", "--detach", disk)
	r.run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", disk)
	r.run("mount", "--mkdir", disk, dir)
	defer cleanUp("umount", dir)
	plain := loop(dir+"/plain", "10G")
	defer cleanUp("losetup", "--detach", plain)
	var reference []float64
	for _, w := range workloads {
		reference = append(reference, median(func() float64 { return r.fio(plain, w.options, *duration) }))
	}
	for _, nodes := range []string{"1", "3"} {
		r.measureCluster(dir+"/nodes-"+nodes, nodes, reference)
	}
	return r.err
}

func (r *runner) measureCluster(data, nodes string, reference []float64) {
	r.run(*program, "up", "--detach", "--no-controlplane", "--nodes", nodes, "--data", data)
	defer os.RemoveAll(data)
	defer cleanUp(*program, "down", "--force", "--data", data)
	row := func(text string) {
		if r.err == nil {
			fmt.Println(text)
		}
	}
	row("\n| Copies: " + nodes + " | volume | loop over a file | ratio |\n|---|---|---|---|")
	for _, name := range []string{"raw", "fs"} {
		r.run(*program, "volume", "create", name, "--size", "10GiB", "--data", data)
	}
	attach := func() float64 {
		defer r.run(*program, "volume", "detach", "fs", "--data", data)
		start := time.Now()
		r.run(*program, "volume", "attach", "fs", data+"-mnt", "--data", data)
		return float64(time.Since(start).Milliseconds())
	}
	row(fmt.Sprintf("| first attach, with mkfs, ms | %.0f | | |", attach()))
	row(fmt.Sprintf("| attach to mounted ext4, ms | %.0f | | |", median(attach)))
	for i, w := range workloads {
		rate := median(func() (rate float64) {
			r.onVolume(data, func(device string, _ int) { rate = r.fio(device, w.options, *duration) })
			return rate
		})
		row(fmt.Sprintf("| %s | %.0f | %.0f | %.2f |", w.name, rate, reference[i], rate/reference[i]))
	}
	r.onVolume(data, func(device string, pid int) {
		rate := r.fio(device, "--rw=randwrite --bs=4k --iodepth=16 --size=10G --end_fsync=1", *soak)
		peak := r.run("awk", `/VmHWM/ { printf "%d", $2 / 1024 }`, fmt.Sprintf("/proc/%d/status", pid))
		row(fmt.Sprintf("| daemon's peak memory after %.0f MiB at random over 10 GiB, MiB | %s | | |", rate*soak.Seconds()/256, peak))
	})
}
