package s3gateway

import (
	"testing"

	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
)

func TestKeysLastUntilTheirClusterKeyEnds(t *testing.T) {
	cluster := trust.New()
	for range 2 {
		switched := cluster.NextStage().NextStage()
		old, oldErr := NewKey(cluster, "demo", capability.Claims{Drive: 1})
		renewed, err := NewKey(switched, "demo", capability.Claims{Drive: 1})
		if _, parseErr := parseKey(renewed.Access); oldErr != nil || err != nil || parseErr != nil {
			t.Fatal(oldErr, err, parseErr)
		}
		if secretOf(switched, old.Access) != old.Secret || secretOf(switched, renewed.Access) != renewed.Secret {
			t.Error("both keys must work during a rotation")
		}
		if cluster = switched.NextStage(); secretOf(cluster, old.Access) == old.Secret || secretOf(cluster, renewed.Access) != renewed.Secret {
			t.Error("only the new key must work after a rotation")
		}
	}
}
