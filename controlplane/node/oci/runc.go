package oci

import (
	"context"
	"fmt"
	"os/exec"
	"slices"

	"agentdrive/internal/errs"
)

// findRunc sets the fields that describe the host's runc.
func (r *Runtime) findRunc(ctx context.Context) (err error) {
	if r.runc, err = exec.LookPath("runc"); err != nil {
		return errs.E("sandbox.open", errs.Unsupported, "runc is not installed", nil).WithHint("apt-get install runc")
	}
	version, _ := exec.CommandContext(ctx, r.runc, "--version").Output() // the first sandbox reports a runc that fails
	r.runcReadsIDs = readsIDs(string(version))
	return nil
}

// readsIDs reports whether a runc takes the ID mappings from the user namespace that it joins. Such a one
// warns that it may come to refuse them in the configuration, where earlier ones require them.
func readsIDs(versionOutput string) bool {
	v := make([]int, 3)
	_, err := fmt.Sscanf(versionOutput, "runc version %d.%d.%d", &v[0], &v[1], &v[2])
	return err == nil && slices.Compare(v, []int{1, 1, 15}) >= 0
}
