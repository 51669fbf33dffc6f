package cli

import (
	"context"
	"fmt"
	"io"
	"strings"

	"agentdrive/cmd/internal/admin"
	"agentdrive/metaserver/meta"
)

type limitOptions struct{ maxOps, maxBandwidth *uint64 }

func (o *limitOptions) limitFlags() []Flag {
	return []Flag{
		{Name: "max-ops", To: countVar(&o.maxOps), Value: "N", NoEnv: true, Help: "metadata operations per second, over all mounts; 0 or none for no limit"},
		{
			Name: "max-bandwidth", To: sizeVar(&o.maxBandwidth), Value: "SIZE", NoEnv: true,
			Help: "bytes read and written per second, over all mounts; 0 or none for no limit",
		},
	}
}

func (o *limitOptions) setsLimits() bool { return *o != limitOptions{} }

func (o *limitOptions) setLimits(ctx context.Context, c Cluster, name string) (admin.Drive, error) {
	if err := c.Metadata().SetLimits(ctx, name, o.maxOps, o.maxBandwidth); err != nil {
		return admin.Drive{}, err
	}
	return c.Drive(ctx, name)
}

func describeLimits(l meta.Limits) string {
	var parts []string
	if l.MaxOps > 0 {
		parts = append(parts, count(l.MaxOps)+" ops/s")
	}
	if l.MaxBandwidth > 0 {
		parts = append(parts, size(l.MaxBandwidth)+"/s")
	}
	if parts == nil {
		return "none"
	}
	return strings.Join(parts, ", ")
}

// printLimits adds a table of the drives that have rate limits, if any do.
func printLimits(w io.Writer, drives []admin.Drive) {
	header := "\nDRIVE\tRATE LIMIT\n"
	for _, d := range drives {
		if d.Limits != (meta.Limits{}) {
			fmt.Fprintf(w, "%s%s\t%s\n", header, d.Name, describeLimits(d.Limits))
			header = ""
		}
	}
}
