// Package drive exports the drive service, which is implemented and documented in
// controlplane/internal/service/drive.
//
// This package is not a supported API.
package drive

import (
	service "agentdrive/controlplane/internal/service/drive"
)

// Types of the service.
type (
	Access     = service.Access
	Cluster    = service.Cluster
	Deleted    = service.Deleted
	Drive      = service.Drive
	Issuer     = service.Issuer
	Keys       = service.Keys
	Permission = service.Permission
	Quotas     = service.Quotas
	Servers    = service.Servers
	Service    = service.Service
	Spec       = service.Spec
	State      = service.State
	Stored     = service.Stored
	Tokens     = service.Tokens
	Workload   = service.Workload
	Workloads  = service.Workloads
)
