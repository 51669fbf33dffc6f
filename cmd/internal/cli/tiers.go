package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/internal/erasure"
	"agentdrive/internal/s3"
	"agentdrive/metaserver/meta"
)

func tierPolicy(t *admin.Tiers) string {
	var parts []string
	if t != nil && t.Erasure != "" {
		parts = append(parts, t.Erasure+" after "+age(t.ColdAfterSeconds))
	}
	if t != nil && t.Tier != "" {
		parts = append(parts, t.Tier+" after "+age(t.TierAfterSeconds))
	}
	return cmp.Or(strings.Join(parts, ", "), "copies only")
}

// age prints seconds in the largest unit that divides them.
func age(seconds uint64) string {
	for i, unit := range []uint64{86400, 3600, 60} {
		if seconds%unit == 0 {
			return fmt.Sprintf("%d%c", seconds/unit, "dhm"[i])
		}
	}
	return fmt.Sprintf("%ds", seconds)
}

// printTiers writes a table of the drives that have Tiers, if there are any.
func printTiers(w io.Writer, heading string, drives []admin.Drive) {
	header := "\n" + heading + "\tREPLICATED\tERASURE\tS3\tPENDING\tPOLICY\n"
	for _, d := range drives {
		if t := d.Tiers; t != nil {
			sizes := "-\t-\t-\t-"
			if t.Counted {
				sizes = strings.Join([]string{size(t.ReplicatedBytes), size(t.ErasureBytes), size(t.S3Bytes), size(t.PendingBytes)}, "\t")
			}
			fmt.Fprintf(w, "%s%s\t%s\t%s", header, d.Name, sizes, tierPolicy(t))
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

// tierOptions are the flags of a policy for cold blocks.
type tierOptions struct {
	erasure, tier        string
	coldAfter, tierAfter time.Duration

	erasureGiven, coldAfterGiven, tierGiven, tierAfterGiven bool
}

func (o *tierOptions) tierFlags() []Flag {
	return []Flag{
		{
			Name: "erasure", To: stringVar(&o.erasure), Given: &o.erasureGiven, Value: "DATA+PARITY",
			NoEnv: true, Help: "erasure code cold blocks, such as 4+2; none turns them back into copies",
		},
		{
			Name: "cold-after", To: durationVar(&o.coldAfter), Given: &o.coldAfterGiven,
			Value: "TIME", NoEnv: true, Help: "age at which a block is cold (initially 1h)",
		},
		{
			Name: "tier", To: stringVar(&o.tier), Given: &o.tierGiven, Value: "s3://BUCKET/PREFIX",
			NoEnv: true, Help: "move cold blocks to S3; none brings them back",
		},
		{
			Name: "tier-after", To: durationVar(&o.tierAfter), Given: &o.tierAfterGiven, Value: "TIME", NoEnv: true,
			Help: "age at which a block moves to S3 (initially 7d with erasure coding, otherwise --cold-after)",
		},
	}
}

// tiersCall reads tierFlags.
func (o *tierOptions) tiersCall() (call meta.TiersCall, err error) {
	none := func(text string) bool {
		text = strings.ToLower(strings.TrimSpace(text))
		return text == "none" || text == "off"
	}
	if o.erasureGiven {
		call.Erasure = new(erasure.Scheme)
		if !none(o.erasure) {
			if *call.Erasure, err = erasure.Parse(o.erasure); err != nil {
				return call, err
			}
		}
	}
	if o.tierGiven {
		call.Bucket = new(string)
		if !none(o.tier) {
			if *call.Bucket, err = s3.CleanLocation(o.tier); err != nil {
				return call, err
			}
		}
	}
	// Ages are known to the second, and 0 would stand for the default.
	if o.coldAfterGiven {
		call.ColdAfter = new(max(o.coldAfter, time.Second))
	}
	if o.tierAfterGiven {
		call.TierAfter = new(max(o.tierAfter, time.Second))
	}
	return call, nil
}
