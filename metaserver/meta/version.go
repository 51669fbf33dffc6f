package meta

// ClusterVersion says which encodings and apply rules a Raft group may use. Each
// group commits it in its log once every metadata server supports it, and it
// never decreases. Anything that an older server would decode or apply
// differently needs a new version.
type ClusterVersion uint32

// Cluster versions.
const (
	// ClusterV1 is the first release, which did not store a version.
	ClusterV1 ClusterVersion = 1
	// The features of the later versions are in gates.go.
	ClusterV2 ClusterVersion = 2
	ClusterV3 ClusterVersion = 3
	ClusterV4 ClusterVersion = 4
	ClusterV5 ClusterVersion = 5
	ClusterV6 ClusterVersion = 6
	ClusterV7 ClusterVersion = 7

	// MaxClusterVersion is the newest version that this program supports.
	MaxClusterVersion = ClusterV7
)

// HeaderRefreshesMaps is a gRPC header of a client's stream. It says that the client
// fetches an extent map again when a block in it was deleted, even while one of the
// block's servers is down. Other clients lose their leases on compacted files.
const HeaderRefreshesMaps = "agentdrive-refreshes-maps"

// CallPrepareVersion (PrepareVersionCall -> Empty; any server) makes a server
// mark its data directory, so that programs which lack the version refuse it.
const CallPrepareVersion = "PrepareVersion"

// PrepareVersionCall names the version that a leader is about to commit.
type PrepareVersionCall struct{ Version ClusterVersion }
