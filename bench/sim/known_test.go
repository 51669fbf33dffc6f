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
	"early-attr":           {"bench/sim", "TestAttributesWaitForLaterDrop", "it takes a read between a postponed drop and its end"},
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

// likelyPlans narrows the search for a seed. It lists the rules for which the plan's text must have a word.
var likelyPlans = map[string]string{
	"# focused":      "lie-lifetimes no-barrier no-retry attr-beside-change attr-beside-setattr notify-alone S1-no-recheck G-stale-grant C3-long C5-no-entry",
	"# hot":          "keep-pages wait-for-own-write log-before-reply S2-queue ack-before-flush",
	"# wide":         "hide-loss C7-flush-first",
	"# logged":       "S11-no-replay S11-no-seal",
	"# databases":    "hide-lost-pages turn-without-drain",
	"leases false":   "read-unconfirmed S3-no-confirm lead-before-barrier propose-across-terms",
	"slow true":      "log-before-reply",
	"with liar":      "U-any-proof U-earlier-wins U-writer-wins U-no-wait U-unverified U-no-names",
	"with blanket":   "S15-no-recall S15-no-pin",
	"with solo":      "C14-no-report",
	"with rollbacks": "S8-no-recall",
	"with subtrees":  "S5-any-subtree",
	"SPLIT":          "read-unconfirmed S3-no-confirm lead-before-barrier S5-no-wait S5-any-subtree",
	"RELAPSE":        "propose-across-terms",
	"END-SESSION":    "hide-loss",
	" append ":       "C8-append-offset",
}

// knownSeeds are seeds that noticed a broken rule when this was written (see
// table_test.go). They move with the cores and the generator: a rule whose seed
// has moved away is looked for in others.
var knownSeeds = map[string]uint64{
	"S15-no-recall":           2000000000001,
	"S15-no-pin":              2000000000001,
	"read-unconfirmed":        540,
	"lead-before-barrier":     800,
	"lose-committed":          1,
	"propose-across-terms":    327,
	"forget-replies":          8,
	"keep-ended-sessions":     1,
	"reclaim-nothing":         4,
	"unpin-early":             1,
	"keep-pins":               1,
	"resend-new-id":           8,
	"drop-dirty":              5,
	"ack-before-durable":      7,
	"hide-loss":               4570,
	"reorder-streams":         1,
	"lie-lifetimes":           9,
	"no-barrier":              211,
	"no-retry":                238,
	"keep-pages":              1047,
	"wait-for-own-write":      153,
	"attr-beside-change":      80,
	"attr-beside-setattr":     9,
	"log-before-reply":        10663,
	"notify-alone":            22,
	"S11-no-replay":           8,
	"S11-no-seal":             182,
	"S8-no-recall":            1,
	"hide-lost-pages":         1000000000150,
	"turn-without-drain":      1000000000021,
	"S1-no-wait":              24,
	"S1-no-recheck":           353,
	"S2-queue":                153,
	"S3-no-confirm":           540,
	"S5-no-wait":              12,
	"S6-log-no-pin":           2,
	"S7-grant-despite-holder": 1,
	"G-stale-grant":           16,
	"R-no-query":              4,
	"U-any-proof":             141,
	"U-earlier-wins":          141,
	"U-writer-wins":           141,
	"U-no-wait":               10,
	"U-unverified":            363,
	"U-no-names":              98,
	"A-no-recall":             57,
	"S5-any-subtree":          108,
	"S12-beside-others":       7,
	"C3-long":                 197,
	"C4-no-inval":             7,
	"C5-no-entry":             64,
	"C7-flush-first":          61,
	"C8-append-offset":        2216,
	"D4-no-self-recall":       3,
	"ack-before-flush":        7,
	"log-reorder":             2,
	"C14-no-report":           73,
}
