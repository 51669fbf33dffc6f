package node

import "context"

// The link between a sandbox's virtual machine and its network namespace. It is the
// same for all guests; the namespace translates it to the sandbox's own address.
const (
	VMHost    = "198.19.255.252"
	VMGuest   = "198.19.255.253"
	VMAPI     = VMHost + ":7400" // leads to APISocket
	VMGateway = VMHost + ":7401" // leads to GatewaySocket
)

// A POST to EnvironmentPath makes the server of a forked guest take its environment
// from EnvironmentFile, a JSON array of NAME=VALUE.
const (
	EnvironmentPath = "/entrypoint/environment"
	EnvironmentFile = InsideDir + "/environment.json"
)

// Machines is implemented by a Runtime whose sandboxes may be virtual machines. A
// hibernated one is Running and Frozen, without a PID.
type Machines interface {
	IsVM(id string) bool
	// Hibernate moves a sandbox's memory to the cluster and ends its machine, even if
	// it holds file locks. It returns false, and does nothing, for any other workload.
	Hibernate(ctx context.Context, id string) (bool, error)
	// Hibernation returns nil unless the sandbox is hibernated.
	Hibernation(id string) *Hibernation
	// Revive undoes Hibernate and leaves the sandbox frozen. If it fails, the memory is kept.
	Revive(ctx context.Context, id string, volumes []VolumeMount) error
	// GrowVolumes passes the new sizes of volumes on to a guest that is awake.
	GrowVolumes(ctx context.Context, id string) error
}

// Hibernation describes a sandbox whose memory is in the cluster.
type Hibernation struct {
	Spec     Spec // as far as its volumes and its pod need it
	WasAwake bool // it was not in standby
}

// Shelver is implemented by an Agent whose sandboxes can outlive their host's processes.
type Shelver interface {
	// Shelve is Agent.Suspend that keeps the sandbox's memory where that is possible.
	Shelve(ctx context.Context, id string) error
}
