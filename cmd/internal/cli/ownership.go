//go:build linux

package cli

import (
	"context"

	"agentdrive/internal/s3"
)

func ownershipCommands(in *Input) []*Command {
	flags := []Flag{in.dataFlag(), in.serversFlag(), in.keyFlag(), in.timeoutFlag("the servers")}
	return []*Command{{
		Name: "cluster claim", Run: runClusterClaim, Summary: "make this cluster the owner of its objects in an S3 tier",
		Help: `A copy of a cluster can read the original's objects, but neither adds nor deletes any. Run this
when the copy has replaced the original for good, for example after you have moved all metadata directories to
other disks.

From then on this cluster deletes the objects that it does not need, even if the former owner needs them.`,
		Args:     []Arg{{Name: "LOCATION", Help: "s3://BUCKET/PREFIX, as given to --tier"}},
		Flags:    flags,
		Examples: []Example{{"agentdrive cluster claim s3://archive/drives", ""}},
	}, {
		Name: "cluster accept-rollback", Run: runAcceptRollback, Summary: "go on with metadata that has lost recent changes",
		Help: `Metadata that is older than the data on the chunk servers deletes nothing, so that the latest
metadata directories can still be put back. Run this if they are lost.

Deletion then resumes, and the data of the missing changes cannot be recovered. Afterwards, unmount the
drives, mount them again, and run "agentdrive fsck".`,
		Flags:    flags,
		Examples: []Example{{"agentdrive cluster accept-rollback", ""}},
	}, recoverCommand(in), rotateKeyCommand(in)}
}

func runClusterClaim(ctx context.Context, a *App, in *Input) error {
	bucket, err := s3.CleanLocation(in.Args[0])
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	if err := a.withCluster(in, func(c Cluster) error { return c.ClaimBucket(ctx, bucket) }); err != nil {
		return err
	}
	return a.result(map[string]string{"claimed": bucket}, "this cluster now owns %s", bucket)
}

func runAcceptRollback(ctx context.Context, a *App, in *Input) error {
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	var groups int
	err := a.withCluster(in, func(c Cluster) (err error) {
		groups, err = c.AcceptRollback(ctx)
		return err
	})
	if err != nil {
		return err
	}
	text := "no group was rolled back; nothing was changed"
	if groups > 0 {
		text = "deletion resumes in " + plural(uint64(groups), "group") + "; unmount the drives, mount them again, and check the files with `agentdrive fsck`"
	}
	return a.result(map[string]int{"groups": groups}, "%s", text)
}
