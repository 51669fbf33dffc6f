package plane

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"agentdrive/internal/errs"
)

// Invoke sends JSON to a gateway path below the workspace and streams the response to out.
func (c *Client) Invoke(ctx context.Context, method, path, body string, out io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, method, c.Gateway+"/"+c.Workspace+path, strings.NewReader(body))
	if err != nil {
		return errs.E("", errs.Usage, "", err)
	}
	req.Header.Set("Accept", "application/json, text/event-stream")
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Blaxel-Authorization", "Bearer "+c.Key)
	// Following a workload's redirect would send the key wherever it points.
	res, err := httpClient.Transport.RoundTrip(req)
	if err != nil {
		return errs.E("gateway", errs.Unavailable, "no response", err).WithHint(c.gatewayHint() + ", or raise --timeout")
	}
	defer res.Body.Close()
	if res.Header.Get("X-Blaxel-Source") == "platform" {
		text, _ := io.ReadAll(io.LimitReader(res.Body, 1<<20)) // a partial message still helps
		return failure(res.StatusCode, text)
	}
	if _, err := io.Copy(out, res.Body); err != nil {
		return errs.E("gateway", errs.Unavailable, "the response was interrupted", err)
	}
	if res.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("the server responded with %s", res.Status)
	}
	return nil
}
