package sim

// unitTest covers a rule that no schedule can tell from its absence by what
// applications see: it fails when the rule's switch changes nothing.
type unitTest struct {
	dir, name string
	why       string // no schedule does
}

var unitTests = map[string]unitTest{
	"C2-attr-in-create":    {"fuseclient/core", "TestCreateGivesNoAttributes", "lifetimes that an invalidation overtook are taken away as well"},
	"S4-grant-contended":   {"metaserver/core", "TestS4Contention", "it costs time, not truth"},
	"S5-grant":             {"metaserver/core", "TestS5NoGrantBeforeDeclarations", "reads and Acquires wait for declarations anyway (`S5-no-wait`)"},
	"S5-any-subtree":       {"metaserver/core", "TestLeasesAreGrantedOutsideMissingSubtrees", "the simulated mounts have the whole drive"},
	"S5-any-term":          {"metaserver/core", "TestOnlyThePreviousLeaderCanAnswer", "it takes a mount that gets a lease in one term and misses the next"},
	"S12-unsettled":        {"metaserver/core", "TestNoDriveLeaseDuringAMutation", "it takes an Acquire between another session's recall and its commit"},
	"epoch-beside-listing": {"bench/sim", "TestEpochBesideListing", "it takes a new epoch within microseconds of a listing"},
	"full-lifetimes":       {"bench/sim", "TestFullLifetimes", "it takes a look at the end of a lifetime whose reply came late"},
	"ahead-of-change":      {"bench/sim", "TestAheadOfChange", "it takes a look within microseconds of an own change"},
	"C9-wait-for-log":      {"fuseclient/core", "TestLocalOperationsDoNotWait", "it costs time, not truth"},
	"A-stale-grant":        {"metaserver/core", "TestNoAccessLeaseWhileTheModeChanges", "it takes a first look at a contended directory during its chmod"},
	"A-stale-absence":      {"bench/sim", "TestPollingInAContendedDirectory", "it takes a mount that polls in a contended directory"},
	"A-keep-absence":       {"bench/sim", "TestPollingInAContendedDirectory", "it takes a mount that polls in a contended directory"},
	"U-early-ack":          {"metaserver/core", "TestLeaseOutlastsItsRecords", "the liar makes no change that the leader accepts"},
	"keep-after-recall":    {"fuseclient/core", "TestPagesReadDuringRecall", "the adapter drops pages of READs that an invalidation overtook"},
}

// knownSeeds are seeds that noticed a broken rule when this was written (see
// table_test.go). They move with the cores and the generator: a rule whose seed
// has moved away is looked for in others.
var knownSeeds = map[string]uint64{
	"read-unconfirmed":        268,
	"lead-before-barrier":     440,
	"lose-committed":          1,
	"propose-across-terms":    88,
	"forget-replies":          4294967413,
	"keep-ended-sessions":     1,
	"reclaim-nothing":         4294967326,
	"unpin-early":             1,
	"keep-pins":               1,
	"resend-new-id":           4294967413,
	"drop-dirty":              9,
	"ack-before-durable":      7,
	"hide-loss":               294,
	"reorder-streams":         3,
	"lie-lifetimes":           4294967296,
	"no-barrier":              4294967296,
	"no-retry":                4294967325,
	"keep-pages":              1777,
	"wait-for-own-write":      12,
	"attr-beside-change":      4294967324,
	"attr-beside-setattr":     4294967306,
	"log-before-reply":        5967,
	"notify-alone":            4294967299,
	"S11-no-replay":           8589934592,
	"S11-no-seal":             8589934592,
	"S1-no-wait":              4294967296,
	"S1-no-recheck":           4294967410,
	"S2-queue":                12,
	"S3-no-confirm":           268,
	"S5-no-wait":              78,
	"S6-log-no-pin":           4294967296,
	"S7-grant-despite-holder": 1,
	"G-stale-grant":           4294967305,
	"R-no-query":              7,
	"A-no-recall":             75,
	"U-any-proof":             3,
	"U-earlier-wins":          3,
	"U-writer-wins":           3,
	"U-no-wait":               1,
	"U-unverified":            4294967314,
	"U-no-names":              4294967319,
	"C3-long":                 4294967317,
	"C4-no-inval":             2,
	"C5-no-entry":             4294967302,
	"C7-flush-first":          9,
	"C8-append-offset":        1654,
	"D4-no-self-recall":       4294967296,
	"ack-before-flush":        12,
	"C14-no-report":           17179869191,
	"S12-beside-others":       17179869186,
	"log-reorder":             4294967297,
}
