// Package slots lets a follower send requests to workloads while the leader keeps count.
//
// A slot is one request in flight as the leader sees it: taking it waits for the workload,
// starts or chooses an instance and counts against its limits, and holding it keeps the
// workload in use. A follower sends one request after another through a slot, and gives it
// back after a short time. A reservation of tokens is a slot for a single request.
package slots

import (
	"time"

	"agentdrive/controlplane/internal/call"
	"agentdrive/internal/errs"
)

const (
	// Lifetime is how long a slot takes new requests, and so how long the leader may count one too many.
	Lifetime = 2 * time.Second
	// RenewInterval is the time between two calls of Client.Renew.
	RenewInterval = 250 * time.Millisecond
	// expiry ends the slots of a follower that has not renewed them.
	expiry = 10 * time.Second

	takePath, returnPath, renewPath = "/take", "/return", "/renew"
)

// Target says what a request needs. Requests with equal targets can share slots.
type Target struct {
	Kind, Workspace, Name string // as in the gateway's paths
	UID                   string // of a sandbox, if no later one of that name will do
	Record                uint64 // the revision of the workload's record
	Once                  bool   // the leader must route each request

	// Of agents and functions.
	Active          string // the revision that should answer
	Pinned, Trigger string
	Anonymous       bool
}

// Reservation asks for tokens under the policies of the workload at Place.
type Reservation struct {
	Workspace, Place string
	Policies         []string
	Estimate         call.Tokens
}

// Instance is where a slot leads.
type Instance struct {
	ID      string
	Port    int    // 0 for the sandbox API
	Address string // see node.Locator
}

type takeCall struct {
	Slot        string
	Target      Target
	Reservation *Reservation // in place of Target
}

type takeReply struct {
	Instance Instance
	Retired  bool

	// If it failed.
	Refusal *call.Refusal
	Kind    errs.Kind
	Error   string
}

type returnCall struct {
	Slot string
	Used call.Tokens
}

type renewCall struct {
	Slots    []string
	Outcomes []call.Outcome
	Counts   map[string]uint64 `json:",omitempty"` // what Client.Counters have gained
}

type renewReply struct {
	Retired []string // take no new requests
	Unknown []string // of an earlier leader: their requests may finish until they expire
	Ended   []string // their requests are cut
}
