package compactor

import (
	"cmp"
	"strconv"

	"agentdrive/internal/obs"
)

type metrics struct {
	written, inline, windows, scans, failures, unreadable *obs.Counter
	dead                                                  *obs.Gauge
}

func newMetrics(cfg *Config) *metrics {
	r := cmp.Or(cfg.Metrics, obs.NewRegistry())
	g := obs.Label{Key: "group", Value: strconv.FormatUint(uint64(cfg.ID), 10)}
	r.GaugeFunc("agentdrive_meta_compaction_pending_windows",
		"Recently written 4 MiB file ranges that compaction has yet to examine", func() float64 {
			return float64(cfg.Writes.pending())
		}, g)
	return &metrics{
		written:    r.Counter("agentdrive_meta_compaction_written_bytes_total", "Bytes that compaction wrote into new blocks, per copy", g),
		inline:     r.Counter("agentdrive_meta_compaction_inline_bytes_total", "Bytes that compaction copied from the metadata store into blocks", g),
		windows:    r.Counter("agentdrive_meta_compaction_windows_total", "4 MiB file ranges that compaction examined", g),
		scans:      r.Counter("agentdrive_meta_compaction_scans_total", "Completed compaction scans of a whole drive", g),
		failures:   r.Counter("agentdrive_meta_compaction_failures_total", "Compaction attempts that failed and will be retried", g),
		unreadable: r.Counter("agentdrive_meta_compaction_unreadable_blocks_total", "Blocks that compaction skipped because no copy was readable", g),
		dead:       r.Gauge("agentdrive_meta_compaction_dead_bytes", "Unreferenced bytes in blocks that are still in use, per copy; 0 on followers", g),
	}
}
