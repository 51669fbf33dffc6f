package meta

import "time"

// XattrRetain keeps a file that has never had a name beyond the end of its session, until the
// attribute is removed or the file is RetainFor old. ListSorted with Retained finds the file
// by the attribute's value. It has no effect on other files, or before ClusterV3.
const XattrRetain = "trusted.agentdrive.retain"

// RetainFor is the age at which XattrRetain ends.
const RetainFor = 48 * time.Hour

// GatewayDir is the ClientInfo.Dir of a gateway's session. Unlike a mount, it does not prevent
// the deletion of its drive, and gets errs.Busy for a Rmdir of a directory that is mounted or has a quota.
const GatewayDir = "(S3 endpoint)"
