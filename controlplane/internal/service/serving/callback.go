package serving

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"agentdrive/controlplane/internal/outbound"
)

const callbackTimeout = 30 * time.Second

func callbackGuard(allowed []netip.AddrPort) outbound.Guard {
	return outbound.Guard{Allowed: allowed, Field: "callbackUrl"}
}

// callbackTransport follows no redirect.
func callbackTransport(allowed []netip.AddrPort) http.RoundTripper {
	t := callbackGuard(allowed).Transport(nil)
	t.DisableKeepAlives = true
	return t
}

func (q *queue) sendCallback(ctx context.Context, r *queued) error {
	secret, err := q.callbackSecret(r.Spec.Workspace, r.Spec.Config)
	if err != nil {
		return err
	}
	now, res := time.Now().Unix(), r.Status.Response
	body, err := json.Marshal(map[string]any{"status_code": res.Status, "response_body": string(res.Body), "response_length": res.Length, "timestamp": now})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.Spec.Config.CallbackURL, bytes.NewReader(body))
	if err != nil {
		return err
	}
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(body)
	req.Header = http.Header{
		"Content-Type": {"application/json"}, requestIDHeader: {r.Name},
		"X-Blaxel-Signature": {fmt.Sprintf("sha256=%x", mac.Sum(nil))}, "X-Blaxel-Timestamp": {strconv.FormatInt(now, 10)},
	}
	reply, err := q.callbacks.RoundTrip(req)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if reply.StatusCode/100 != 2 {
		return fmt.Errorf("status %d", reply.StatusCode)
	}
	return nil
}
