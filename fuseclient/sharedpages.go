package fuseclient

import (
	"crypto/sha256"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/metaserver/meta"
)

// MayShare implements kernel.SharingBackend. Before meta.ClusterV6, an older daemon may still take over.
func (c *Client) MayShare(ino meta.Ino) bool {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	return c.run.data.currentMap().ClusterVersion >= meta.GateSharedPages && !c.run.core.HasUnpublished(ino)
}

// DriveID implements kernel.SharingBackend.
func (c *Client) DriveID() meta.DriveID { return meta.DriveID(c.run.drive.Load()) }

// ContentID implements kernel.SharingBackend with a digest of the extent map. Blocks never change, and are named as in
// the disk cache, so two sessions get the same digest only if both may read the same bytes.
func (c *Client) ContentID(cancel <-chan struct{}, file *meta.Attr) (string, error) {
	const step, maxPieces = 256 << 20, 1 << 16
	sum, pieces := sha256.New(), 0
	grant := chunk.Grant{Owner: chunk.Owner{Drive: c.run.drive.Load()}}
	for off := uint64(0); off < file.Size; off += step {
		if pieces > maxPieces || file.Size > maxPieces*chunk.MaxBlock {
			return "", nil
		}
		plan, err := resultOf[*core.FilePlan](c.run.do(kernel.NewCall(cancel, 0), core.ReadFile{Ino: file.Ino, Off: off, Len: step, Direct: true}))
		if err != nil {
			return "", err
		}
		pieces += len(plan.Pieces)
		for _, p := range plan.Pieces {
			if p.Block == nil {
				fmt.Fprintf(sum, "%d %x\n", p.Len, p.Data)
				continue
			}
			grant.Proof = p.Block.Proof
			fmt.Fprintf(sum, "%d %x %d %d\n", p.Len, p.Block.ID[:], p.BlockOff, grant.ClaimedWriter())
		}
	}
	return string(sum.Sum(nil)), nil
}
