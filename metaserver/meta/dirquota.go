package meta

// Calls for the quotas of directories; see docs/guide/quotas.md. They go to the leader of the
// group. Setting one needs ClusterV3.
const (
	CallSetDirQuota = "SetDirQuota" // DirQuotaCall -> DirQuota
	CallDirQuotas   = "DirQuotas"   // GroupDriveCall -> DirQuotasReply
)

// MaxDirQuotas bounds the directories with a quota in one drive.
const MaxDirQuotas = 4096

// DirQuotaCall changes the limits of a directory. Without any limit, its quota ends.
type DirQuotaCall struct {
	QuotaCall
	Path []byte
}

// DirQuota is the quota of a directory, and what the tree below it uses.
type DirQuota struct {
	Path     string `json:"path"`
	Bytes    uint64 `json:"bytes"`
	Files    uint64 `json:"files"`
	MaxBytes uint64 `json:"max_bytes"` // 0 = no limit
	MaxFiles uint64 `json:"max_files"`
	// Counting: the use does not yet include what was there before the quota.
	Counting bool `json:"counting"`
}

// DirQuotasReply lists quotas by path.
type DirQuotasReply struct{ Quotas []DirQuota }
