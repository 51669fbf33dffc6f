package server

import (
	"context"

	"agentdrive/chunkserver/chunkclient"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
)

// spacePasses is the number of passes from one measurement of the space on
// chunk servers to the next.
const spacePasses = 10

// measure asks the chunk servers for their free space. One that does not
// answer has none: nothing can be written there.
func (m *maintainer) measure(ctx context.Context) error {
	if m.passes++; m.passes%spacePasses != 1 {
		return nil
	}
	var sum uint64
	for _, c := range m.Map.ChunkServers {
		if m.Map.StateOf(meta.ChunkRef(c.ID)) != meta.ServerActive {
			continue
		}
		err := m.Ask(ctx, c.ID, func(ctx context.Context, cc *chunkclient.Client) error {
			st, err := cc.Status(ctx)
			if err == nil && !st.ReadOnly {
				sum += st.Free
			}
			return err
		})
		if err != nil && !maintenance.Away(err) {
			return err
		}
	}
	if len(m.Map.ChunkServers) > 0 {
		// A full cluster says 1: 0 means that nobody knows.
		m.h.reader.free.Store(max(sum/uint64(max(m.Map.Copies, 1)), 1))
	}
	return nil
}
