// Package workspace exports the workspace service, which is implemented and documented in
// controlplane/internal/service/workspace.
//
// This package is not a supported API.
package workspace

import (
	service "agentdrive/controlplane/internal/service/workspace"
)

// Types of the service.
type (
	APIKey        = service.APIKey
	Client        = service.Client
	Configuration = service.Configuration
	Deleted       = service.Deleted
	DeviceLogin   = service.DeviceLogin
	DeviceRequest = service.DeviceRequest
	Discovery     = service.Discovery
	Feature       = service.Feature
	Features      = service.Features
	Flavor        = service.Flavor
	Invitation    = service.Invitation
	LetIn         = service.LetIn
	Location      = service.Location
	Named         = service.Named
	NewRole       = service.NewRole
	Owner         = service.Owner
	PublicKeys    = service.PublicKeys
	Region        = service.Region
	Service       = service.Service
	TokenRequest  = service.TokenRequest
	Tokens        = service.Tokens
	User          = service.User
	Wanted        = service.Wanted
	Workspace     = service.Workspace
)
