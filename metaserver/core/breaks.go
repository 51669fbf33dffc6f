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
	logNoPin            bool // S6-log-no-pin: inodes created in a log are not pinned
	grantDespiteOther   bool // S7-grant-despite-holder: a write lease is granted beside read leases
	staleGrant          bool // G-stale-grant: stale results are granted
	noQuery             bool // R-no-query: reads do not make writers flush
}

// Breaks lists the values of Config.Break.
var Breaks = []string{
	"S1-no-wait", "S1-no-recheck", "S2-queue", "S3-no-confirm", "S4-grant-contended", "S5-no-wait", "S5-grant",
	"S6-log-no-pin", "S7-grant-despite-holder", "G-stale-grant", "R-no-query",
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
		logNoPin:            name == "S6-log-no-pin",
		grantDespiteOther:   name == "S7-grant-despite-holder",
		staleGrant:          name == "G-stale-grant",
		noQuery:             name == "R-no-query",
	}
}
