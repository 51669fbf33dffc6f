//go:build long

package clients

import (
	"strings"
	"testing"
)

// csiGuide follows the first and the last part of the guide, with the test's own image of BusyBox.
func csiGuide(t *testing.T, k *kube) {
	const page = "docs/guide/containers.md"
	pods := strings.TrimPrefix(examples(t, page, ""), examples(t, page, "\n## Kubernetes"))
	script := `agentdrive() { kubectl -n storage exec -i deploy/ad-controlplane -- agentdrive "$@"; }
` + examples(t, page, "\n## Docker") + strings.ReplaceAll(pods, "image: busybox", "image: "+testRegistry+"/pause:1") + `
kubectl wait --for=delete "pv/$fork" --timeout=3m
kubectl delete pvc/project pv/project
agentdrive cat project:/notes
agentdrive drive list | grep -c "$fork" || true
agentdrive drive delete project >/dev/null`
	output := k.sh(t, script)
	if !strings.Contains(output, "\n+from a pod\n") || !strings.HasSuffix(output, "\nfirst draft\nfrom a pod\n0") {
		t.Errorf("want the pod's line in the diff and in the parent, and no fork left:\n%s", output)
	}
}
