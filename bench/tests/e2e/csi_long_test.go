//go:build long

package e2e

import (
	"path/filepath"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// TestCSISanity runs the conformance suite of the Kubernetes CSI project.
func TestCSISanity(t *testing.T) {
	fit(t)
	sanity, err := filepath.Abs("../../../bin/tools/csi-sanity")
	noError(t, err)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	n := newCSINode(t, c, "a")
	for _, run := range [][2]string{{"drive", "mount"}, {"volume", "mount"}, {"volume", "block"}} {
		t.Run(run[0]+"-"+run[1], func(t *testing.T) {
			parameters := filepath.Join(t.TempDir(), "parameters.yaml")
			write(t, parameters, "type: "+run[0])
			r := cluster.Exec(t.Context(), c.Root, 10*time.Minute, nil, sanity, "--ginkgo.no-color", "--csi.endpoint", n.data+".sock",
				"--csi.mountdir", c.Root+"/target", "--csi.stagingdir", c.Root+"/staging", "--csi.testvolumeparameters", parameters,
				"--csi.testvolumeaccesstype", run[1], "--csi.testvolumesize", "16777216", "--csi.testvolumeexpandsize", "33554432")
			t.Log(r.Stdout[max(0, len(r.Stdout)-200):])
			if r.Code != 0 {
				t.Error(r)
			}
		})
	}
}
