//go:build linux

package membercmd

import (
	"context"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/internal/s3"
)

func ownershipCommands(in *cli.Input) []*cli.Command {
	flags := []cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TimeoutFlag("the servers")}
	return []*cli.Command{{
		Name: "cluster claim", Run: runClusterClaim, Summary: "make this cluster the owner of its objects in an S3 tier",
		Help: `A copy of a cluster can read the original's objects, but neither adds nor deletes any. Run this
when the copy has replaced the original for good, for example after you have moved all metadata directories to
other disks.

From then on this cluster deletes the objects that it does not need, even if the former owner needs them.`,
		Args:     []cli.Arg{{Name: "LOCATION", Help: "s3://BUCKET/PREFIX, as given to --tier"}},
		Flags:    flags,
		Examples: []cli.Example{{Line: "agentdrive cluster claim s3://archive/drives"}},
	}, {
		Name: "cluster accept-rollback", Run: runAcceptRollback, Summary: "go on with metadata that has lost recent changes",
		Help: `Metadata that is older than the data on the chunk servers deletes nothing, so that the latest
metadata directories can still be put back. Run this if they are lost.

Deletion then resumes, and the data of the missing changes cannot be recovered. Afterwards, unmount the
drives, mount them again, and run "agentdrive fsck".`,
		Flags:    flags,
		Examples: []cli.Example{{Line: "agentdrive cluster accept-rollback"}},
	}, recoverCommand(in), rotateKeyCommand(in)}
}

func runClusterClaim(ctx context.Context, a *cli.App, in *cli.Input) error {
	bucket, err := s3.CleanLocation(in.Args[0])
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	if err := a.WithCluster(in, func(c cli.Cluster) error { return c.ClaimBucket(ctx, bucket) }); err != nil {
		return err
	}
	return a.Result(map[string]string{"claimed": bucket}, "this cluster now owns %s", bucket)
}

func runAcceptRollback(ctx context.Context, a *cli.App, in *cli.Input) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	var groups int
	err := a.WithCluster(in, func(c cli.Cluster) (err error) {
		groups, err = c.AcceptRollback(ctx)
		return err
	})
	if err != nil {
		return err
	}
	text := "no group was rolled back; nothing was changed"
	if groups > 0 {
		text = "deletion resumes in " + display.Plural(uint64(groups), "group") + "; unmount the drives, mount them again, and check the files with `agentdrive fsck`"
	}
	return a.Result(map[string]int{"groups": groups}, "%s", text)
}
