package meta

import "strings"

// MountName is how commands, messages and the console name a mount: "sandbox/red:/work" for that of
// a workload (see LabelWorkload), and otherwise the host with the mount point, as in "node1:/mnt/work".
func MountName(workload string, c ClientInfo) string {
	if workload == "" {
		return c.Host + ":" + c.Dir
	}
	if _, dir, ok := strings.Cut(c.Dir, ":"); ok { // the mount daemon of sandboxes reports ID:DIR
		return workload + ":" + dir
	}
	return workload + ":" + c.Dir
}
