//go:build linux

package survey

import (
	"context"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
)

func TestMergeOfMounts(t *testing.T) {
	st := admin.Status{Mounts: []admin.Mount{{Drive: "demo", Session: 4}, {Drive: "demo", Session: 5}}}
	if err := addMounts(context.Background(), &st, cluster.Dir(t.TempDir())); err != nil || len(st.Mounts) != 2 {
		t.Fatal(st, err)
	}
	config := cluster.Config{Cluster: "00", Servers: []cluster.Entry{{Role: cluster.Chunkserver, ID: 1}, {Role: cluster.Metaserver, ID: 1}}}
	addServers(&st, cluster.Dir(t.TempDir()), config)
	if len(st.Servers) != 2 || st.Servers[0].Role != cluster.Metaserver || st.Servers[1].State != admin.StateDown || st.Servers[1].Groups == nil {
		t.Fatalf("%+v", st.Servers)
	}
}
