package server

import (
	"io/fs"
	"math"
	"path/filepath"
	"strconv"
	"syscall"

	"agentdrive/internal/disk"
	"agentdrive/internal/kv"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/consensus"
)

func replicaHealth(h consensus.Health) *meta.ReplicaHealth {
	r := &meta.ReplicaHealth{CatchingUp: h.CatchingUp, LowSpace: h.LowSpace, DiskFull: h.DiskFull, DiskHung: h.DiskHung, Differs: h.Differs}
	if h.Stopped != nil {
		r.Stopped = h.Stopped.Error()
	}
	for _, f := range h.Followers {
		r.Followers = append(r.Followers, meta.FollowerHealth{
			Server: f.ID, Address: f.Addr, Reachable: f.Reachable, Lagging: f.Lagging, Ahead: f.Ahead, Behind: f.Behind,
		})
	}
	return r
}

// diskUse measures Used and Free. It skips files that vanish meanwhile.
func diskUse(dir string) (*meta.DiskUse, error) {
	usage, err := disk.OS{}.Usage(dir)
	if err != nil {
		return nil, err
	}
	use := &meta.DiskUse{Free: uint64(usage.Free)}
	return use, filepath.WalkDir(dir+"/", func(path string, _ fs.DirEntry, _ error) error {
		var st syscall.Stat_t
		if syscall.Lstat(path, &st) == nil {
			use.Used += uint64(st.Blocks) * 512
		}
		return nil
	})
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

// registerHealthMetrics exports what `status` reports about this server.
func (s *statusService) registerHealthMetrics(reg *obs.Registry) {
	if reg == nil {
		return
	}
	reg.GaugeFunc("agentdrive_meta_disk_free_bytes", "Free space on the filesystem of the data directory", func() float64 {
		usage, err := disk.OS{}.Usage(s.cfg.Dir)
		if err != nil {
			return math.NaN()
		}
		return float64(usage.Free)
	})
	reg.GaugeFunc("agentdrive_meta_disk_low", "1 if free space is below the reserve and new data is refused",
		func() float64 { return oneIf(s.replicas.root.group.Health().LowSpace) })
	reg.GaugeFunc("agentdrive_meta_disk_hung", "1 if a write to the data directory has not returned for 4 s",
		func() float64 { return oneIf(s.dir.watchdog.Hung()) })
	reg.GaugeFunc("agentdrive_cluster_version", "Lowest cluster version committed in this server's Raft groups",
		func() float64 { return float64(s.replicas.clusterVersion()) })
}

// registerHealthMetrics exports what `status` reports about this replica.
func (h *host) registerHealthMetrics(self uint32) {
	reg := h.registry
	if reg == nil {
		return
	}
	group := obs.Label{Key: "group", Value: strconv.Itoa(int(h.id))}
	registerRaftMetrics(reg, h.group, group)
	registerFollowerMetrics(reg, h.group, self, group)
	if loops := h.loops; loops != nil {
		registerRepairMetrics(reg, h, loops.Auditor, group)
		registerRebalanceMetrics(reg, loops.Rebalancer, group)
		registerTierMetrics(reg, loops.Tierer, group)
		reg.GaugeFunc("agentdrive_write_logs_unrecovered", "Write logs of volumes whose recovery has failed; 0 except on the leader",
			func() float64 { return float64(loops.WriteLogs.Failures()) }, group)
		reg.GaugeFunc("agentdrive_write_logs_lost", "Mounts whose synced writes this server could not replay in the last hour",
			func() float64 { return float64(len(loops.WriteLogs.Losses())) }, group)
	}
}

func registerRaftMetrics(reg *obs.Registry, g *consensus.Group, group obs.Label) {
	reg.GaugeFunc("agentdrive_raft_leader", "1 if this server leads the group", func() float64 { return oneIf(g.Health().Leading) }, group)
	reg.GaugeFunc("agentdrive_raft_term", "Current Raft term", func() float64 { return float64(g.CurrentTerm()) }, group)
	reg.GaugeFunc("agentdrive_raft_digest_mismatches", "Replicas whose state digest differs from this one's",
		func() float64 { return float64(len(g.Health().Differs)) }, group)
}

func registerRebalanceMetrics(reg *obs.Registry, r *maintenance.Rebalancer, group obs.Label) {
	reg.GaugeFunc("agentdrive_rebalance_backlog_bytes", "Size of the blocks waiting to be moved to other chunk servers; 0 except on the leader",
		func() float64 { return float64(r.Progress().Bytes) }, group)
}

func registerTierMetrics(reg *obs.Registry, t *maintenance.Tierer, group obs.Label) {
	sum := func(field func(meta.TierUse) uint64) func() float64 {
		return func() (total float64) {
			for _, use := range t.Report() {
				total += float64(field(use))
			}
			return total
		}
	}
	reg.GaugeFunc("agentdrive_tier_erasure_bytes", "Size of the erasure-coded blocks, without parity; 0 except on the leader",
		sum(func(u meta.TierUse) uint64 { return u.Erasure }), group)
	reg.GaugeFunc("agentdrive_tier_s3_bytes", "Size of the blocks in S3; 0 except on the leader",
		sum(func(u meta.TierUse) uint64 { return u.S3 }), group)
	reg.GaugeFunc("agentdrive_tier_pending_bytes", "Size of the blocks that are not yet stored as their drive's policy asks; 0 except on the leader",
		sum(func(u meta.TierUse) uint64 { return u.Pending }), group)
}

// registerFollowerMetrics exports a series for each other member, for as long as it is one.
func registerFollowerMetrics(reg *obs.Registry, g *consensus.Group, self uint32, group obs.Label) {
	gauge := func(name, help string, read func(consensus.FollowerHealth) float64) {
		reg.GaugeSet(name, help, []string{"follower"}, func(emit func(float64, ...string)) {
			values := map[uint32]float64{}
			for _, f := range g.Health().Followers {
				values[f.ID] = read(f)
			}
			for _, m := range g.Members() {
				if m.ID != self {
					emit(values[m.ID], strconv.Itoa(int(m.ID)))
				}
			}
		}, group)
	}
	gauge("agentdrive_raft_follower_lag_entries", "Committed log entries that a follower lacks; 0 except on the leader",
		func(f consensus.FollowerHealth) float64 { return float64(f.Behind) })
	gauge("agentdrive_raft_follower_unreachable", "1 if the leader cannot reach a follower; 0 except on the leader",
		func(f consensus.FollowerHealth) float64 { return oneIf(!f.Reachable) })
}

func registerRepairMetrics(reg *obs.Registry, h *host, a *maintenance.Auditor, group obs.Label) {
	g := h.group
	backlog := func() (copies, bytes float64) {
		var n, size uint64
		err := h.view(func(v kv.View) (err error) {
			n, size, err = tree.RepairTotals(v)
			return err
		})
		if err != nil {
			return math.NaN(), math.NaN()
		}
		return float64(n), float64(size)
	}
	reg.GaugeFunc("agentdrive_repair_backlog_copies", "Block copies waiting for repair", func() float64 { n, _ := backlog(); return n }, group)
	reg.GaugeFunc("agentdrive_repair_backlog_bytes", "Size of the block copies waiting for repair", func() float64 { _, size := backlog(); return size }, group)
	incidents := func() meta.GroupReply {
		r := meta.GroupReply{Objects: &meta.ObjectReport{}}
		_ = h.view(func(v kv.View) error { return fillIncidents(&r, v) }) // the gauges above show NaN then
		return r
	}
	reg.GaugeFunc("agentdrive_repair_lost_blocks", "Blocks without an intact copy or a readable S3 object at the last audit; 0 except on the leader",
		func() float64 {
			return oneIf(g.Health().Leading) * (float64(a.Current().Lost) + float64(incidents().Objects.Lost))
		}, group)
	reg.GaugeFunc("agentdrive_meta_rolled_back", "1 if the group's metadata is older than the data on the chunk servers",
		func() float64 { return oneIf(incidents().RolledBack) }, group)
}
