package display

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/metaserver/meta"
)

// PrintSpaceUse writes the lines of `drive get` and `volume get`. bytes is by bucket.
func PrintSpaceUse(w io.Writer, use *meta.SpaceUse, bytes map[string]uint64) {
	if use != nil {
		fmt.Fprintf(w, "space:\t%s kept by snapshots and forks; deleting it frees at least %s\n", Size(use.Kept), Size(use.Frees))
	}
	for _, bucket := range slices.Sorted(maps.Keys(bytes)) {
		fmt.Fprintf(w, "in S3:\t%s in %s, with snapshots and relatives\n", Size(bytes[bucket]), bucket)
	}
}

// Limits describes a drive's rate limits.
func Limits(l meta.Limits) string {
	var parts []string
	if l.MaxOps > 0 {
		parts = append(parts, Count(l.MaxOps)+" ops/s")
	}
	if l.MaxBandwidth > 0 {
		parts = append(parts, Size(l.MaxBandwidth)+"/s")
	}
	if parts == nil {
		return "none"
	}
	return strings.Join(parts, ", ")
}

// PrintLimits adds a table of the drives that have rate limits, if any do.
func PrintLimits(w io.Writer, drives []admin.Drive) {
	header := "\nDRIVE\tRATE LIMIT\n"
	for _, d := range drives {
		if d.Limits != (meta.Limits{}) {
			fmt.Fprintf(w, "%s%s\t%s\n", header, d.Name, Limits(d.Limits))
			header = ""
		}
	}
}

// Rebalance describes the progress in one line.
func Rebalance(r admin.Rebalance) string {
	if r.Blocks == 0 {
		return "drive groups are being spread over the metadata servers"
	}
	text := fmt.Sprintf("%d blocks (%s) left to move", r.Blocks, Size(r.Bytes))
	if r.Blocked != "" {
		return text + "; " + r.Blocked
	}
	if r.SecondsLeft > 0 {
		text += fmt.Sprintf(", about %v", time.Duration(r.SecondsLeft)*time.Second)
	}
	return text
}

// Leads lists the Raft groups that a server leads.
func Leads(groups []admin.Group) string {
	var out []string
	for _, g := range groups {
		if g.Leader {
			out = append(out, fmt.Sprintf("group %d", g.ID))
		}
	}
	return strings.Join(out, ", ")
}

// TierPolicy describes a policy for cold blocks.
func TierPolicy(t *admin.Tiers) string {
	var parts []string
	if t != nil && t.Erasure != "" {
		parts = append(parts, t.Erasure+" after "+Age(t.ColdAfterSeconds))
	}
	if t != nil && t.Tier != "" {
		parts = append(parts, t.Tier+" after "+Age(t.TierAfterSeconds))
	}
	return cmp.Or(strings.Join(parts, ", "), "copies only")
}

// PrintTiers writes a table of the drives that have Tiers, if there are any.
func PrintTiers(w io.Writer, heading string, drives []admin.Drive) {
	header := "\n" + heading + "\tREPLICATED\tERASURE\tS3\tPENDING\tPOLICY\n"
	for _, d := range drives {
		if t := d.Tiers; t != nil {
			sizes := "-\t-\t-\t-"
			if t.Counted {
				sizes = strings.Join([]string{Size(t.ReplicatedBytes), Size(t.ErasureBytes), Size(t.S3Bytes), Size(t.PendingBytes)}, "\t")
			}
			fmt.Fprintf(w, "%s%s\t%s\t%s", header, d.Name, sizes, TierPolicy(t))
			header = ""
			if t.S3Bytes > 0 && !slices.Equal(t.Buckets, []string{t.Tier}) {
				fmt.Fprintf(w, " (has data in %s)", strings.Join(t.Buckets, ", "))
			}
			if t.Blocked != "" {
				fmt.Fprintf(w, " (waiting: %s)", strings.Join(strings.Fields(t.Blocked), " "))
			}
			fmt.Fprintln(w)
		}
	}
}
