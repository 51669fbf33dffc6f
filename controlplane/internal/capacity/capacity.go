// Package capacity says whether a host can take more workloads. It goes by the memory in use, because
// most sandboxes use a small part of their limit.
package capacity

import (
	"time"

	"github.com/prometheus/procfs"
)

// Poll is how often a waiting start looks again.
const Poll = time.Second

// Memory is that of a host. The zero value is unknown, and holds nothing back.
type Memory struct{ TotalMiB, AvailableMiB int }

// Short reports whether what is left should stay with the servers and the workloads that already run.
func (m Memory) Short() bool { return m.AvailableMiB < m.TotalMiB/20 }

// Gauge measures a host. It is nil where a scheduler places the workloads.
type Gauge func() Memory

// Read returns the present state.
func (g Gauge) Read() Memory {
	if g == nil {
		return Memory{}
	}
	return g()
}

// ThisHost is a Gauge.
func ThisHost() Memory {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return Memory{}
	}
	info, err := proc.Meminfo()
	if err != nil || info.MemTotal == nil || info.MemAvailable == nil {
		return Memory{}
	}
	return Memory{TotalMiB: int(*info.MemTotal >> 10), AvailableMiB: int(*info.MemAvailable >> 10)}
}
