// Package build exports the build service, which is implemented and documented in
// controlplane/internal/service/build.
//
// This package is not a supported API.
package build

import (
	service "agentdrive/controlplane/internal/service/build"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/kernel"
)

// Types of the service.
type (
	Config  = service.Config
	LogLine = service.LogLine
	LogPage = service.LogPage
	Service = service.Service
)

// New returns the service. Builds run while Run does.
func New(cfg Config, records kernel.Records, uploads *upload.Server) *Service {
	return service.New(cfg, records, uploads)
}
