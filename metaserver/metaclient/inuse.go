package metaclient

import (
	"context"
	"slices"

	"google.golang.org/grpc/metadata"

	"agentdrive/metaserver/meta"
)

// ReportingUse returns a context for the stream of a client that answers meta.AskUse and meta.AskLocks.
func ReportingUse(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, meta.HeaderReportsUse, "1", meta.HeaderReportsLocks, "1")
}

// CheckUnused returns errs.Busy if a program has one of the files locked or open for writing.
// unchecked is as in meta.CheckUnusedReply.
func (c *Client) CheckUnused(ctx context.Context, d meta.DriveInfo, files []meta.ReplacedFile) (unchecked []string, _ error) {
	const filesPerCall = 512 // with the longest paths
	for part := range slices.Chunk(files, filesPerCall) {
		var reply meta.CheckUnusedReply
		if err := c.Leader(ctx, d.Group, meta.CallCheckUnused, &meta.CheckUnusedCall{Group: d.Group, Drive: d.ID, Files: part}, &reply); err != nil {
			return nil, err
		}
		unchecked = append(unchecked, reply.Unchecked...)
	}
	return unchecked, nil
}
