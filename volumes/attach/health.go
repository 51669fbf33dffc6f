package attach

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

const (
	healthInterval = time.Second
	heldErrors     = "ext4-errors" // the filesystem's error count when it was mounted
)

// Inspect returns the condition of an attachment, from its daemon and from the kernel.
func (h *Host) Inspect(ctx context.Context, a Attachment) volumes.Condition {
	_, starting, _ := lockfile.Held(h.file(a.Ref, ".start"))
	if starting && (a.Pid == 0 || a.Device == "") {
		return volumes.Condition{State: volumes.Attaching}
	}
	why, activity := "its daemon has died", ""
	var err error
	if a.Pid != 0 {
		why = h.kernelFailure(a) // first, so that the daemon knows of a detach that explains it
		err = h.call(ctx, a.Ref, opCheck, nil, &activity)
	}
	switch now, _ := h.Get(a.Ref); {
	case activity == detaching || now.Token != a.Token:
		return volumes.Condition{State: volumes.Detaching}
	case errs.Is(err, errs.IO) || errors.Is(err, errDied):
		return volumes.Condition{State: volumes.Failed, Why: err.Error()}
	case why != "":
		return volumes.Condition{State: volumes.Failed, Why: why}
	case err != nil:
		return volumes.Condition{State: volumes.Unknown, Why: "its daemon does not answer"}
	}
	return volumes.Condition{State: volumes.Attached}
}

// kernelFailure says why the device or the filesystem is not usable as attached, or
// returns "". It does no I/O on them.
func (h *Host) kernelFailure(a Attachment) string {
	switch {
	case a.Device == "":
		return ""
	case backingFile(a.Device) != h.file(a.Ref, ".img"):
		return "its loop device was removed"
	case a.Dir == "":
		return ""
	}
	options, err := os.ReadFile("/proc/fs/ext4/" + filepath.Base(a.Device) + "/options")
	if err != nil {
		return "its filesystem was unmounted"
	}
	return optionsFailure(strings.Fields(string(options)), a.ReadOnly)
}

// optionsFailure judges ext4's options. After an error, older kernels show ro.
func optionsFailure(options []string, readOnly bool) string {
	switch {
	case slices.Contains(options, "shutdown"):
		return "ext4 has shut down"
	case slices.Contains(options, "emergency_ro"), slices.Contains(options, "ro") && !readOnly:
		return "ext4 has become read-only"
	}
	return ""
}

// errorCount returns how many errors ext4 has recorded in its superblock. Some kernels
// show no other sign of having stopped writing.
func errorCount(device string) string {
	count, _ := os.ReadFile("/sys/fs/ext4/" + filepath.Base(device) + "/errors_count") // absent unless mounted
	return string(count)
}

// healthReporter keeps the health in a volume's record up to date, for other hosts.
type healthReporter struct {
	*server
	host       *Host
	attachment Attachment
	errors     string // the errorCount after mounting
	failure    string // the last that was logged
}

func (h *Host) newHealthReporter(d *server, a Attachment) *healthReporter {
	r := &healthReporter{server: d, host: h, attachment: a, errors: errorCount(a.Device)}
	held := h.Holder.Scope("volume")
	if first, _ := keeper.Load[string](held, heldErrors); first != nil {
		r.errors = *first
	}
	_ = keeper.Save(held, heldErrors, r.errors) // a string can be encoded
	return r
}

// examine says why the volume has failed. It cannot tell during a detach or a resize.
func (r *healthReporter) examine() (failure string, known bool) {
	if !r.mu.TryLock() {
		return "", false
	}
	defer r.mu.Unlock()
	if r.frontend == nil {
		return "", false
	}
	if err := r.disk.Failure(); err != nil {
		return err.Error(), true
	}
	failure = r.host.kernelFailure(r.attachment)
	if failure == "" && r.attachment.Dir != "" && errorCount(r.attachment.Device) != r.errors {
		failure = "ext4 has found errors"
	}
	return failure, true
}

func (r *healthReporter) report(ctx context.Context) error {
	failure, known := r.examine()
	if !known {
		return nil
	}
	if failure != r.failure && failure != "" {
		r.log.Error("the volume has failed; detach it and attach it again", "why", failure)
	}
	r.failure = failure
	return r.disk.ReportHealth(ctx, failure)
}

// run reports until ctx ends or the volume is no longer ours.
func (r *healthReporter) run(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(healthInterval) {
		err := r.report(ctx)
		if errs.Is(err, errs.Stale) || errs.Is(err, errs.NotExist) {
			return
		} else if err != nil && ctx.Err() == nil {
			r.log.Warn("cannot record the volume's health; will retry", "err", err)
		}
	}
}
