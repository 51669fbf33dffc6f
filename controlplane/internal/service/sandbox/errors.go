package sandbox

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
)

// Codes of the errors of a creation, as clients know them.
const (
	codeExists  = "SANDBOX_ALREADY_EXISTS"
	codeImage   = "INVALID_IMAGE"
	codeInvalid = "INVALID_REQUEST"
	codeFailed  = "SANDBOX_CREATION_FAILED"
	codeTimeout = "CREATION_TIMEOUT"

	codeVolumeBusy = "VOLUME_ALREADY_ATTACHED"
)

func exists(r *resource) error {
	fields := map[string]any{}
	if r.Phase == Deploying {
		fields["reason"] = "CREATION_IN_PROGRESS"
	}
	return &api.Problem{Status: http.StatusConflict, Code: codeExists, Message: "sandbox " + r.Name + " already exists", Fields: fields}
}

func noImage(name string, known []string) error {
	have := "no images"
	if len(known) > 0 {
		have = strings.Join(known, ", ")
	}
	fix := "build one with POST /v0/images, or have the operator import it with `agentdrive image import`"
	switch base := strings.TrimSuffix(name, ":latest"); {
	case base == "blaxel/jupyter-server" || base == "blaxel/nextjs":
		fix = "the operator builds it with `agentdrive image build-base " + base + "`"
	case base == "blaxel/base-image" || base == "blaxel/py-app" || base == "blaxel/node":
		fix = "the operator builds it with `agentdrive image build-base`"
	case len(known) == 0:
		fix += "; `agentdrive image build-base` builds the base images"
	}
	return &api.Problem{Status: http.StatusBadRequest, Code: codeImage, Message: fmt.Sprintf("image %.200q not found; available: %s; %s", name, have, fix)}
}

// sandboxError puts an error of a creation into the form that clients expect
// there and nowhere else.
func sandboxError(r *resource, err error) error {
	var p *api.Problem
	if !errors.As(err, &p) {
		p = &api.Problem{Status: http.StatusInternalServerError, Code: codeFailed, Message: err.Error()}
		switch errs.KindOf(err) {
		case errs.Invalid:
			p.Status, p.Code = http.StatusBadRequest, codeInvalid
		case errs.Access:
			p.Status = http.StatusForbidden
		case errs.Busy:
			p.Status, p.Code = http.StatusConflict, codeVolumeBusy
		case errs.Unsupported:
			p.Status = http.StatusBadRequest
		case errs.Unavailable:
			p.Status = http.StatusServiceUnavailable
		case errs.Timeout:
			p.Status = http.StatusGatewayTimeout
		}
	}
	out := *p
	if p.Status == http.StatusNotImplemented {
		out.Code = "NOT_IMPLEMENTED"
	}
	out.Fields = map[string]any{"status_code": p.Status, "sandbox_name": r.Name, "workspace": r.Workspace}
	maps.Copy(out.Fields, p.Fields)
	return &out
}
