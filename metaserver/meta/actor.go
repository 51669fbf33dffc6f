package meta

import (
	"fmt"
	"regexp"

	"agentdrive/internal/errs"
)

// An actor is one user of a credential: a mount, an MCP connection or a job's task. From ClusterV5, a history
// records it below the author, as in "host/box:mcp-3fa2c1d0". A client chooses only the part after the colon.

// HeaderActor is a gRPC header of a client's stream, with the name of its actor.
const HeaderActor = "agentdrive-actor"

// LabelActor has HeaderActor among the labels of a session's TokenFacts. The servers add it, unless the issuer has.
const LabelActor = "agentdrive/actor"

var actorName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}(:[A-Za-z0-9._-]{1,64})?$`)

// CheckActor accepts "" for no name. A name with a colon is below the part before it.
func CheckActor(name string) error {
	if name == "" || actorName.MatchString(name) {
		return nil
	}
	return errs.E("", errs.Invalid, fmt.Sprintf("%.140q cannot name an actor", name), nil).
		WithHint("use at most 64 letters, digits, dots, hyphens and underscores, without the author")
}
