package placement

import (
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
)

func TestShardsRespectFailureDomains(t *testing.T) {
	for _, c := range []struct {
		servers string // rack and host of each
		want    int    // of six shards, two of which may be lost
	}{
		{"aA aA aA aA aA aA", 6}, {"aA aA aB aB aC aC", 6}, {"aA aA aA aB aB aB", 4}, {"aA aB aC aD aE", 5},
		{"aA aB aC aD bE bF cG cH", 6}, {"aA aB aC aD bE bF cG", 5},
	} {
		var servers []Server
		for i, s := range strings.Fields(c.servers) {
			servers = append(servers, Server{ID: chunk.ServerID(i + 1), Rack: s[:1], Host: s[1:]})
		}
		for group := range uint32(100) {
			chosen, perHost := map[chunk.ServerID]bool{}, map[string]int{}
			for _, id := range Shards(group, servers, 6, 2) {
				chosen[id] = true
				perHost[servers[id-1].Host]++
			}
			if len(chosen) != c.want || len(perHost) > 1 && perHost["A"] > 2 {
				t.Fatalf("%s, group %d: %v", c.servers, group, chosen)
			}
		}
	}
}
