// Package image exports the image service, which is implemented and documented in
// controlplane/internal/service/image.
//
// This package is not a supported API.
package image

import (
	service "agentdrive/controlplane/internal/service/image"
)

// Types of the service.
type (
	Image    = service.Image
	Metadata = service.Metadata
	Push     = service.Push
	Service  = service.Service
	Source   = service.Source
	Spec     = service.Spec
	Tag      = service.Tag
)
