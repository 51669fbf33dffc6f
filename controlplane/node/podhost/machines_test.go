package podhost

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/errs"
)

func TestAgentDoesNotIgnoreRunningMachines(t *testing.T) {
	dir := t.TempDir()
	if err := CheckNoMachines(dir); err != nil {
		t.Errorf("on a new node: %v", err)
	}
	if err := os.Mkdir(filepath.Join(dir, "pods"), 0o700); err != nil {
		t.Fatal(err)
	}
	for container, runs := range map[string]bool{"a container that has ended": false, read(os.Getpid(), "cgroup"): true} {
		text, _ := json.Marshal(tenancy{Pod: oci.Pod{PID: os.Getpid()}, UID: "pod", Container: container})
		if err := os.WriteFile(filepath.Join(dir, "pods", "box"), text, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := CheckNoMachines(dir); errs.Is(err, errs.Refused) != runs {
			t.Errorf("its pod runs: %v; the agent says %v", runs, err)
		}
	}
}
