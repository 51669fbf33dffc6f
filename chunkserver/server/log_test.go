package server_test

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/rpc"
)

// The first logs get threads of their own, and the others stay with the network poller.
func TestBusyLogsUntilTheirSeal(t *testing.T) {
	const logs, records = 4, 100
	addr := serve(t, rpc.TCP{}, "127.0.0.1:0", memstore.New(chunktest.Cluster))
	start := chunk.LogPosition(0).NextLog()
	for i := range byte(logs) {
		client := dial(t, rpc.TCP{}, addr)
		appendAt := func(position chunk.LogPosition) error {
			record := chunktest.Block(uint64(position), 1+int(position%records)*700)
			record.ID = chunk.LogID{1, i}.Block(position)
			err := client.StartAppend(time.Minute, chunktest.Grant(), record)()
			if err == nil {
				chunktest.WantBlock(t, client, record)
			}
			return err
		}
		for position := start; position < start+records; position++ {
			if err := appendAt(position); err != nil {
				t.Fatal(err)
			}
		}
		if err := appendAt(chunk.LogSeal); err != nil {
			t.Fatal(err)
		}
		if appendAt(start+records) == nil {
			t.Error("a sealed log took a record")
		}
	}
}
