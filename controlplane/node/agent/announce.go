package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// announceMounts tells a gVisor sandbox that drives are mounted at paths. Its
// command may be waiting for them, and its kernel does not show the host's mounts.
func (a *Agent) announceMounts(ctx context.Context, id string, paths ...string) error {
	finder, ok := a.runtime.(node.Finder)
	if !ok || len(paths) == 0 {
		return nil
	}
	if st, err := finder.Find(id); err != nil || st.Isolation != node.IsolationGVisor {
		return err
	}
	leave, err := a.standby.wake(id, false)
	if err != nil {
		return err
	}
	defer leave()
	body, _ := json.Marshal(node.Mounted{Paths: paths}) // strings always encode
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+id+node.MountedPath, bytes.NewReader(body))
	if err != nil {
		return err
	}
	res, err := a.proxy.reverse.Transport.RoundTrip(r)
	if err != nil {
		return errs.E("sandbox.mounts", errs.Unavailable, id, err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return errs.E("sandbox.mounts", errs.Unavailable, id+" responded with "+res.Status, nil)
	}
	return nil
}
