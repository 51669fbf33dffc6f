package core

// breaks disables rules on purpose, for tests that must notice. The comments begin with
// the values of Config.Break.
type breaks struct {
	noWait              bool // S1-no-wait: a mutation is proposed without waiting for its recalls
	noRecheck           bool // S1-no-recheck: its TouchSet is not checked again
	queueReads          bool // S2-queue: reads wait for latches
	noConfirm           bool // S3-no-confirm: reads and renewals are answered unconfirmed
	grantContended      bool // S4-grant-contended: contention is ignored
	noReclaimWait       bool // S5-no-wait: a new leader does not wait for reclaims
	grantBeforeReclaims bool // S5-grant: it grants leases before all sessions have reclaimed
	anySubtree          bool // S5-any-subtree: it does not wait for sessions of subtrees
	anyEndedTerm        bool // S5-any-term: it adopts leases that the leader of any earlier term reports
	logNoPin            bool // S6-log-no-pin: inodes created in a log are not pinned
	grantDespiteOther   bool // S7-grant-despite-holder: a write lease is granted beside read leases
	driveBesideOthers   bool // S12-beside-others: the drive lease is granted beside other mounts
	driveUnsettled      bool // S12-unsettled: it is granted during a mutation, recall or downgrade
	noImpliedLease      bool // S15-no-recall: the blanket lease implies no lease
	noImpliedPin        bool // S15-no-pin: it implies no pin on an orphan
	staleGrant          bool // G-stale-grant: stale results are granted
	noQuery             bool // R-no-query: reads do not make writers flush
	staleAccess         bool // A-stale-grant: an access lease is granted while the mode changes
	keepAccess          bool // A-no-recall: a change of the mode does not recall it
	staleAbsence        bool // A-stale-absence: it covers the absence of a name that is being created
	keepAbsence         bool // A-keep-absence: the creation of such a name does not recall it
	anyProof            bool // U-any-proof: the code of a proof is not checked
	earlierGrantWins    bool // U-earlier-wins: of two write claims, the earlier grant wins
	writerBeatsReader   bool // U-writer-wins: a write claim wins against a later read lease
	settleAtOnce        bool // U-no-wait: untrusted claims are accepted before all sessions have claimed
	unverifiedClaims    bool // U-unverified: untrusted claims are not compared with the state or the lease table
	uncheckedNames      bool // U-no-names: a record needs no lease on the inode whose name it removes
	earlyAck            bool // U-early-ack: a lease ends where the client says that its log does
}

// Breaks lists the values of Config.Break.
var Breaks = []string{
	"S1-no-wait", "S1-no-recheck", "S2-queue", "S3-no-confirm", "S4-grant-contended", "S5-no-wait", "S5-grant",
	"S6-log-no-pin", "S7-grant-despite-holder", "G-stale-grant", "R-no-query",
	"U-any-proof", "U-earlier-wins", "U-writer-wins", "U-no-wait", "U-unverified", "U-no-names", "U-early-ack",
	"A-stale-grant", "A-no-recall", "A-stale-absence", "A-keep-absence",
	"S5-any-subtree", "S5-any-term", "S12-beside-others", "S12-unsettled", "S15-no-recall", "S15-no-pin",
}

func parseBreak(name string) breaks {
	return breaks{
		noWait:              name == "S1-no-wait",
		noRecheck:           name == "S1-no-recheck",
		queueReads:          name == "S2-queue",
		noConfirm:           name == "S3-no-confirm",
		grantContended:      name == "S4-grant-contended",
		noReclaimWait:       name == "S5-no-wait",
		grantBeforeReclaims: name == "S5-grant",
		anySubtree:          name == "S5-any-subtree",
		anyEndedTerm:        name == "S5-any-term",
		logNoPin:            name == "S6-log-no-pin",
		grantDespiteOther:   name == "S7-grant-despite-holder",
		driveBesideOthers:   name == "S12-beside-others",
		driveUnsettled:      name == "S12-unsettled",
		noImpliedLease:      name == "S15-no-recall",
		noImpliedPin:        name == "S15-no-pin",
		staleGrant:          name == "G-stale-grant",
		noQuery:             name == "R-no-query",
		staleAccess:         name == "A-stale-grant",
		keepAccess:          name == "A-no-recall",
		staleAbsence:        name == "A-stale-absence",
		keepAbsence:         name == "A-keep-absence",
		anyProof:            name == "U-any-proof",
		earlierGrantWins:    name == "U-earlier-wins",
		writerBeatsReader:   name == "U-writer-wins",
		settleAtOnce:        name == "U-no-wait",
		unverifiedClaims:    name == "U-unverified",
		uncheckedNames:      name == "U-no-names",
		earlyAck:            name == "U-early-ack",
	}
}
