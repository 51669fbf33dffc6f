package podhost

import (
	"fmt"
	"os"
	"strings"

	"agentdrive/controlplane/node/internal/thread"
)

// sharedLabels has, by the SELinux type of a privileged container, the label of the files that every
// container may read and start from. Those of a hostPath do not get it by themselves.
var sharedLabels = map[string]string{
	"control_t": "system_u:object_r:data_t:s0", // Bottlerocket
	"super_t":   "system_u:object_r:data_t:s0",
	"spc_t":     "system_u:object_r:container_file_t:s0", // container-selinux, as on Fedora and RHEL
}

// CreateForPods calls create so that pods can use the files that it creates, also under SELinux.
// Labelling them afterwards would not do, because Bottlerocket lets no container change a label.
func CreateForPods(create func() error) error {
	return createWithLabel("/proc/thread-self/attr", create)
}

func createWithLabel(attributes string, create func() error) error {
	return thread.Run(func() error {
		own, _ := os.ReadFile(attributes + "/current") // USER:ROLE:TYPE:LEVEL, or an error without a security module
		if parts := strings.Split(string(own), ":"); len(parts) > 3 && sharedLabels[parts[2]] != "" {
			if err := os.WriteFile(attributes+"/fscreate", []byte(sharedLabels[parts[2]]), 0); err != nil {
				return fmt.Errorf("choose the SELinux label %s for the files of pods: %w", sharedLabels[parts[2]], err)
			}
		}
		return create()
	})
}
