//go:build long

package e2e

import (
	"io"
	"net"
	"path/filepath"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// TestCSISanity runs the conformance suite of the Kubernetes CSI project.
func TestCSISanity(t *testing.T) {
	cluster.Need(t)
	sanity, err := filepath.Abs("../../../bin/tools/csi-sanity")
	noError(t, err)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	n := newCSINode(t, c, "a")
	endpoint := acceptSlowly(t, n.data+".sock")
	for _, run := range [][2]string{{"drive", "mount"}, {"volume", "mount"}, {"volume", "block"}} {
		t.Run(run[0]+"-"+run[1], func(t *testing.T) {
			parameters := filepath.Join(t.TempDir(), "parameters.yaml")
			write(t, parameters, "type: "+run[0])
			r := cluster.Exec(t.Context(), c.Root, 10*time.Minute, nil, sanity, "--ginkgo.no-color", "--csi.endpoint", endpoint,
				"--csi.mountdir", c.Root+"/target", "--csi.stagingdir", c.Root+"/staging", "--csi.testvolumeparameters", parameters,
				"--csi.testvolumeaccesstype", run[1], "--csi.testvolumesize", "16777216", "--csi.testvolumeexpandsize", "33554432")
			t.Log(r.Stdout[max(0, len(r.Stdout)-200):])
			if r.Code != 0 {
				t.Error(r)
			}
		})
	}
}

// acceptSlowly returns a socket that leads to another after a delay. csi-sanity dials, and then waits for its connection's
// state to change. If the connection is ready before that wait begins, as on a busy machine, csi-sanity times out.
func acceptSlowly(t *testing.T, target string) string {
	l, err := net.Listen("unix", target+".slow")
	noError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			go func(client net.Conn) {
				defer client.Close()
				time.Sleep(time.Second)
				if server, err := net.Dial("unix", target); err == nil {
					defer server.Close()
					go io.Copy(client, server)
					io.Copy(server, client)
				}
			}(client)
		}
	}()
	return l.Addr().String()
}
