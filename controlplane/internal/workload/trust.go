package workload

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"agentdrive/controlplane/internal/proxytrust"
	"agentdrive/internal/errs"
)

// TrustProxy makes the processes that an instance starts from now on trust the egress proxy.
func (h *Host) TrustProxy(ctx context.Context, id string, in proxytrust.Request) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	var reply response
	err = h.call(ctx, id, http.MethodPost, proxytrust.Path, body, &reply)
	if reply.status == http.StatusNotFound {
		return errs.E("", errs.Busy, "the sandbox's API is too old to add routes; send POST /upgrade to the sandbox's URL, or remove the routes", nil)
	}
	return err
}
