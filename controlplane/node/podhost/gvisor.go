package podhost

import (
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

func arguments(pid int) []string {
	return strings.Split(strings.TrimSuffix(read(pid, "cmdline"), "\x00"), "\x00")
}

// gofer finds gVisor's file server for a container, or returns 0. Its root is the
// container's, so what is mounted there appears in the container.
func gofer(uid, container string) (found int, err error) {
	err = inPod(uid, func(pid int, _ string) bool {
		if args := arguments(pid); args[0] == "runsc-gofer" && args[len(args)-1] == container {
			found = pid
		}
		return found == 0
	})
	return found, err
}

// checkGofer refuses settings with which gVisor would keep writes to a drive in an
// overlay, serve stale data, or keep an unmounted drive in use.
func checkGofer(args []string) error {
	var missing []string
	for _, flag := range []string{"--overlay2=none", "--file-access=shared", "--dcache=0"} {
		if !slices.Contains(args, flag) {
			missing = append(missing, flag)
		}
	}
	if slices.Contains(args, "--file-access-mounts=exclusive") {
		missing = append(missing, "--file-access-mounts=shared")
	}
	if len(missing) > 0 {
		return errs.E("", errs.Unsupported, "drives and volumes need runsc to run with "+strings.Join(missing, " "), nil).
			WithHint("set this under [runsc_config] in the node's runsc.toml")
	}
	return nil
}
