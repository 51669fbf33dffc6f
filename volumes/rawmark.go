package volumes

import (
	"context"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// rawMark is an empty file that repeats Status.RawWritten. It is in the same Raft group as the
// data, so a recovery cannot lose one and keep the other.
const rawMark = "raw"

// checkRawMark stores the mark before any raw write, and refuses a volume whose record lacks it.
func checkRawMark(ctx context.Context, client *fuseclient.Client, v *Volume) error {
	call := kernel.NewCall(ctx.Done(), 0)
	err := client.Do(call, &meta.Lookup{Parent: client.RootIno(), Name: rawMark}).Err
	switch {
	case err == nil && !v.Status.RawWritten:
		return errs.E("", errs.Refused, "volume "+v.Name+" was used as a raw block device, and the cluster has forgotten that", nil).
			WithHint("to keep the data, attach it once with --raw, and detach it")
	case !errs.Is(err, errs.NotExist):
		return err
	case !v.Status.RawWritten:
		return nil
	}
	if _, err := client.RootFile(ctx, rawMark); errs.Is(err, errs.NoSpace) {
		return nil // the user may be about to free space; the next attach stores it
	} else if err != nil {
		return err
	}
	return client.Sync(ctx)
}
