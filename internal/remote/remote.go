// Package remote is the protocol between the control plane and a command line that has only an API key.
// It is not part of the REST API. cmd/internal/DESIGN.md explains it. The package also has the formats that
// the command line shares with the server in a sandbox, which compiles only for Linux.
//
// Every request carries the key, and goes to a path below Prefix on the API's port. Status 401 or 403 with
// OriginHeader means that the key is not good in the workspace. The failure of a call is in a Response with status 200.
package remote

import (
	"encoding/json"

	"agentdrive/internal/rpc/rpcerr"
)

// OriginHeader is in every response of the API, and so tells the answers of a proxy from ours.
const OriginHeader = "X-Agentdrive-Api"

// GatewayHeader is the same for the gateway, including the responses of workloads.
const GatewayHeader = "X-Agentdrive-Gateway"

// Paths below /v0.
const (
	Prefix = "/cli/"
	// CallPath, followed by the name of a call, takes a Request by POST and returns a Response.
	CallPath = Prefix + "calls/"
	// TunnelPath is a WebSocket to the storage server whose address is in the parameter "server".
	// Its binary messages must form a TLS connection, so the tunnel grants no access by itself.
	TunnelPath = Prefix + "tunnel"
)

// The calls that the control plane answers itself. All others are calls of the metadata servers.
const (
	CallAccount = "account" // takes an empty object, and returns Account
	CallGrant   = "grant"   // takes a GrantCall, and returns Grant
	CallCancel  = "cancel"  // takes and returns an empty object, and stops the call with the same Request.Key

	CallLifetimes = "lifetimes" // takes a LifetimesCall, and returns lifetime.Lifetime by drive ID
)

// LifetimesCall asks about the drives whose names start with Prefix.
type LifetimesCall struct {
	Prefix string // the name of the only drive that is needed, or empty
}

// Request is one call.
type Request struct {
	Call json.RawMessage
	// Drives has the names under which the client found the drive IDs that Call may contain.
	// The control plane checks permissions by name, and then that the ID is still that drive's.
	Drives map[uint64]string `json:",omitempty"`
	// Key lets a merge, undo or rollback outlast its connection. A repeated request gets the result of the first.
	Key string `json:",omitempty"`
}

// Response has the reply to a call, or its error.
type Response struct {
	Reply json.RawMessage `json:",omitempty"`
	Error rpcerr.Record   `json:",omitzero"`
}

// Account describes the owner of an API key, and what its clients need to know.
type Account struct {
	Name      string
	Workspace string
	Role      string
	Gateway   string // URL
	Region    string // the default
}

// GrantCall asks for access to the files of DRIVE or DRIVE@SNAPSHOT.
type GrantCall struct{ Drive string }

// Grant is all that an account may do with the files of a drive.
type Grant struct {
	Token   string   // see package capability
	Seconds int      // until the token expires; relative, because the client's clock may be wrong
	Servers []string // the metadata servers, as tunnels address them
}
