package roles

import (
	"context"
	"log/slog"
	"time"

	"agentdrive/chunkserver/engine"
	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
)

// The scrub reads about 2 MiB a second: a terabyte in six days.
const (
	scrubPause = 4 * time.Second
	scrubBytes = 8 << 20
	// scrubSaveInterval is how much of the scrub a crash can make it repeat.
	scrubSaveInterval = time.Minute
)

// scrub verifies stored blocks until ctx ends. The store reports the damaged ones
// to the metadata servers, which have them replaced.
func scrub(ctx context.Context, store *engine.Store, reg *obs.Registry, log *slog.Logger) {
	checked := reg.Counter("agentdrive_scrub_bytes_total", "Bytes of stored blocks verified by the scrub")
	failures := reg.Counter("agentdrive_scrub_errors_total", "Records that failed verification during a scrub")
	reg.GaugeFunc("agentdrive_store_damaged_blocks", "Stored blocks that failed to read and have not been replaced",
		func() float64 { return float64(store.DamagedBlocks()) })
	var savedAt time.Time
	save := func() {
		if err := store.SaveScrubState(); err != nil {
			log.Warn("cannot save the scrub's state", "err", err)
		}
		savedAt = time.Now()
	}
	defer save()
	for wait := scrubPause; retry.Sleep(ctx, wait) == nil; {
		r, err := store.Scrub(ctx, scrubBytes)
		if err == nil && r.Wrapped {
			var active engine.ScrubReport
			active, err = store.ScrubActive(ctx)
			r.Checked, r.Bad = r.Checked+active.Checked, append(r.Bad, active.Bad...)
		}
		if err != nil && ctx.Err() == nil {
			log.Error("scrub failed", "err", err)
		}
		for _, d := range r.Bad {
			log.Error("a stored block is damaged", "file", d.File, "offset", d.Offset, "block", d.ID.String(), "err", d.Err)
		}
		if len(r.Bad) > 0 || time.Since(savedAt) > scrubSaveInterval {
			save()
		}
		checked.Add(uint64(r.Checked))
		failures.Add(uint64(len(r.Bad)))
		wait = scrubPause * time.Duration(max(1, r.Checked/scrubBytes))
	}
}
