package mounter

import (
	"os"

	promfs "github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/budget"
	"agentdrive/internal/daemon/procfs"
)

// MinMemory is the smallest useful Config.Memory.
const MinMemory = 256 << 20

// DefaultMemory returns a budget for this host: an eighth of its memory but at least 1 GiB, and
// at most half of what this process may use.
func DefaultMemory() int {
	var host unix.Sysinfo_t
	_ = unix.Sysinfo(&host) // cannot fail with a valid pointer
	total := int(host.Totalram) * int(host.Unit)
	usable := min(total, procfs.CgroupOf(os.Getpid()).MemoryLimit())
	return max(min(max(total/8, 1<<30), usable/2), MinMemory)
}

// startBudget enforces Config.Memory until the daemon ends.
func (d *server) startBudget() {
	if d.cfg.Memory == 0 {
		return
	}
	d.budget = budget.New(d.cfg.Memory)
	go d.budget.Run(d.flushCtx)
	d.cfg.Metrics.GaugeFunc("agentdrive_mounter_memory_budget_bytes", "Memory that the daemon of the sandboxes' mounts may use",
		func() float64 { return float64(d.cfg.Memory) })
	d.cfg.Metrics.GaugeFunc("agentdrive_mounter_memory_bytes", "Memory that the daemon of the sandboxes' mounts uses, with buffered writes", usedMemory)
}

func usedMemory() float64 {
	self, _ := promfs.Self() // no mount works without /proc
	status, _ := self.NewStatus()
	return float64(status.RssAnon + status.RssShmem)
}

// limitMemory puts a mount under the budget until remove is called.
func (d *server) limitMemory(m *mount) (remove func()) {
	size := m.cgroup.MemoryLimit()
	if d.budget != nil {
		d.cfg.Log.Info("limited the memory of a mount", "mount", m.name, "budget_bytes", min(size, d.cfg.Memory))
	}
	return d.budget.Add(m.client, budget.Sandbox{ID: m.Sandbox, Bytes: size, InStandby: m.cgroup.Frozen})
}
