package e2e

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/bench/harness"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/testing/need"
)

// runBench runs a tiny benchmark and returns its rows by name.
func runBench(t *testing.T, args ...string) map[string]*harness.Row {
	t.Helper()
	scratch := t.TempDir()
	args = append([]string{binary, "bench", "--quick", "--json", "--scratch", scratch}, args...)
	// Each measurement waits up to 15 s for an idle machine, and needs all of that beside other tests.
	r := cluster.Exec(t.Context(), scratch, 20*time.Minute, nil, args...)
	var report harness.Report
	if err := json.Unmarshal([]byte(r.Stdout), &report); r.Code != 0 || err != nil {
		t.Fatal(r, err)
	}
	checkBenchCleanedUp(t, scratch)
	rows := map[string]*harness.Row{}
	for _, table := range report.Tables {
		for _, row := range table.Rows {
			rows[row.Name] = row
		}
	}
	return rows
}

func checkBenchCleanedUp(t *testing.T, scratch string) {
	t.Helper()
	files, _ := os.ReadDir(scratch)
	if mounts := cluster.Mounts(scratch); len(files)+len(mounts) > 0 {
		t.Errorf("left behind: files %v, mounts %v", files, mounts)
	}
}

// checkMeasured checks that a row has results in exactly the given columns.
func checkMeasured(t *testing.T, rows map[string]*harness.Row, name string, columns ...string) {
	t.Helper()
	if rows[name] == nil || len(rows[name].Results) != len(columns) {
		t.Fatalf("%s: got %+v, want results for %v", name, rows[name], columns)
	}
	for _, column := range columns {
		if r := rows[name].Results[column]; r == nil || r.Median.Value <= 0 {
			t.Errorf("%s on %s: %+v", name, column, r)
		}
	}
}

func TestBench(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	rows := runBench(t, "--targets", "Drive, limit", "--workloads", "metadata,tree,handover,large-tree,chain,watch", "--files", "20")
	checkMeasured(t, rows, "fresh mount: grep -r", "drive", "limit")
	checkMeasured(t, rows, "write + fsync + rename", "drive")
	checkMeasured(t, rows, "hand-over, hot file: read, p50", "drive")
	checkMeasured(t, rows, "large tree: merge, of git merge", "drive")
	checkMeasured(t, rows, "large tree: rollback, leader's peak memory", "drive")
	checkMeasured(t, rows, "chain, ancestors deleted: first find at the end", "drive")
	checkMeasured(t, rows, "watch, rewritten file: close to event, p50", "drive")
	checkMeasured(t, rows, "watch, writer beside 16 idle mounts", "drive")
	if memory := rows["untar"].Results["drive"].Median.Memory; memory == 0 {
		t.Error("the drive's processes were not found")
	}
}

func TestBenchBulk(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	targets := []string{"remoteuntrusted3", "floor", "remotefloor", "floorvolume"}
	rows := runBench(t, "--targets", strings.Join(targets, ","), "--workloads", "bulk", "--size", "13MiB", "--duration", "100ms", "--delay", "1ms")
	for i, step := range []string{"write + fsync", "cold sequential read", "cold 4 KiB read", "direct 4 KiB read, depth 16"} {
		for _, detail := range []string{"", ", processor time", ", daemon's time", ", chunk servers' time"} {
			checkMeasured(t, rows, "bulk: "+step+detail, targets...)
		}
		if i > 0 {
			checkMeasured(t, rows, "bulk: "+step+", fetched", targets[0])
		}
	}
}

func TestBenchInterrupted(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fio")
	need.Loop(t)
	scratch := t.TempDir()
	cmd := exec.Command(binary, "bench", "--targets", "drive,limit", "--workloads", "fio", "--size", "1MiB", "--duration", "1h", "--scratch", scratch)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	progress := bufio.NewReader(stderr)
	for line := ""; !strings.Contains(line, "fio, run 1"); {
		if line, err = progress.ReadString('\n'); err != nil {
			t.Fatal(line, cmd.Wait())
		}
	}
	// Wait for fio without touching the mount, which would make it busy.
	for deadline := time.Now().Add(workLimit); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if slices.ContainsFunc(procfs.Users(scratch), func(u procfs.User) bool { return u.Name == "fio" }) {
			break
		}
	}
	if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGINT); err != nil { // as a terminal does
		t.Fatal(err)
	}
	rest, _ := io.ReadAll(progress)
	if err := cmd.Wait(); err == nil || !strings.HasSuffix(string(rest), "agentdrive: interrupted\n") {
		t.Errorf("%v: %s", err, rest)
	}
	checkBenchCleanedUp(t, scratch)
}
