// Package tierflags has the flags of the policy for cold blocks, which drives and volumes share.
package tierflags

import (
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/erasure"
	"agentdrive/internal/s3"
	"agentdrive/metaserver/meta"
)

// Options are the flags of a policy for cold blocks.
type Options struct {
	erasure, tier        string
	coldAfter, tierAfter time.Duration

	erasureGiven, coldAfterGiven, tierGiven, tierAfterGiven bool
}

// Flags returns the flags that are bound to o.
func (o *Options) Flags() []cli.Flag {
	return []cli.Flag{
		{
			Name: "erasure", To: cli.StringVar(&o.erasure), Given: &o.erasureGiven, Value: "DATA+PARITY",
			NoEnv: true, Help: "erasure code cold blocks, such as 4+2; none turns them back into copies",
		},
		{
			Name: "cold-after", To: cli.DurationVar(&o.coldAfter), Given: &o.coldAfterGiven,
			Value: "TIME", NoEnv: true, Help: "age at which a block is cold (initially 1h)",
		},
		{
			Name: "tier", To: cli.StringVar(&o.tier), Given: &o.tierGiven, Value: "s3://BUCKET/PREFIX",
			NoEnv: true, Help: "move cold blocks to S3; none brings them back",
		},
		{
			Name: "tier-after", To: cli.DurationVar(&o.tierAfter), Given: &o.tierAfterGiven, Value: "TIME", NoEnv: true,
			Help: "age at which a block moves to S3 (initially 7d with erasure coding, otherwise --cold-after)",
		},
	}
}

// Call reads Flags.
func (o *Options) Call() (call meta.TiersCall, err error) {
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
