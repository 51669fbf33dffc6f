//go:build long

package e2e

import (
	"testing"

	"agentdrive/bench/cluster"
)

func TestBenchAllWorkloads(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fio", "git", "sqlite3", "pgbench", "npm", "pip3")
	rows := runBench(t, "--files", "50", "--size", "4MiB")
	for _, name := range []string{"fresh mount: sequential read", "4 KiB random read, direct, depth 16",
		"fresh mount: git status", "npm install", "pip install"} {
		checkMeasured(t, rows, name, "drive", "volume", "limit", "ext4")
	}
	checkMeasured(t, rows, "SQLite commits", "drive", "volume", "ext4")
	checkMeasured(t, rows, "pgbench, 4 clients", "drive", "volume", "ext4")
	checkMeasured(t, rows, "16-byte O_APPEND writes", "drive", "ext4")
}

func TestBenchGuest(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fio", "git")
	rows := runBench(t, "--targets", "guest3", "--workloads", "fio,tree,git,handover", "--files", "10", "--size", "1MiB", "--duration", "10ms")
	for _, name := range []string{"untar", "git add + commit", "rm -rf of own files", "sequential 64 KiB writes + fsync", "hand-over, hot file: read, p50"} {
		checkMeasured(t, rows, name, "guest3")
	}
}

func TestBenchWorkday(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "git", "rg", "python3", "node", "npm")
	rows := runBench(t, "--targets", "remote,limit,ext4", "--delay", "1ms", "--workloads", "workday", "--files", "30", "--duration", "10ms", "--runs", "2")
	for _, step := range []string{"git status, first", "find, again", "rg, after the pause", "these 16 steps together", "npm ci", "link from another mount's store"} {
		checkMeasured(t, rows, "workday: "+step, "remote", "limit", "ext4")
	}
	checkMeasured(t, rows, "workday, waits for a server: these 16 steps together", "remote")
}

func TestBenchFleet(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fio")
	rows := runBench(t, "--targets", "untrusted3,containers,drive@same", "--program", "same="+binary,
		"--workloads", "fleet,team,write64k", "--fleet-mounts", "2,4", "--runs", "2", "--duration", "2s", "--size", "1MiB")
	for _, name := range []string{"fleet of 2: median step", "fleet of 4: round trips for each step", "team of 4: steps done", "sequential 64 KiB writes + fsync"} {
		checkMeasured(t, rows, name, "untrusted3", "containers", "drive@same")
	}
}

func TestBenchGrowth(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	rows := runBench(t, "--growth-mounts", "3,1", "--growth-files", "500,2k")
	for _, name := range []string{"create + write 4 KiB, all mounts together", "memory of mounts", "memory of servers"} {
		checkMeasured(t, rows, name, "1", "3")
	}
	for _, name := range []string{"fresh mount: stat of random files", "memory of servers after creating"} {
		checkMeasured(t, rows, name, "500", "2000")
	}
}
