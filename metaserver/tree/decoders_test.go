package tree

import (
	"testing"

	"agentdrive/internal/wire/wiretest"
	"agentdrive/metaserver/internal/record"
)

// Every layout of this package; internal/testing/arch checks that none is missing.
func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, writerVersion,
		new(BlockRec),
		new(Conversions),
		new(DiscardedObject),
		new(count),
		new(counters),
		new(Credit),
		new(dirQuota),
		new(gcTask),
		new(entry),
		new(extent),
		new(freed),
		new(record.Inode),
		new(record.MergeMark),
		new(newRanges),
		new(ObjectEdit),
		new(orphan),
		new(Relocation),
		new(repair),
		new(Reservation),
		new(BlockMove),
		new(surplus),
		new(totals),
		new(xattrRec),
	)
}
