package roles

import (
	"testing"
	"time"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/incarnation"
	"agentdrive/metaserver/meta"
)

func TestAnotherClusterIncarnationDropsNoServer(t *testing.T) {
	c := &cluster.ServerConfig{ID: 2, Data: t.TempDir()}
	m := &meta.MapReply{Cluster: hexID(c.Cluster), MetaServers: []meta.ServerInfo{{ID: 1}}, Formation: incarnation.New(time.Now())}
	if err := incarnation.Store(c.Data, m.Formation); err != nil {
		t.Fatal(err)
	}
	if !dropped(c, m) {
		t.Error("the server ignores a recovery of its own cluster")
	}
	m.Formation = incarnation.New(time.Now())
	if dropped(c, m) {
		t.Error("a founder that started empty makes the real directory outdated")
	}
}
