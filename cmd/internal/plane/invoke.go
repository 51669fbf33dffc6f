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
	url := c.Gateway + "/" + c.Workspace + path
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return errs.E("", errs.Usage, "", err)
	}
	if req.Header, err = c.credentials(url); err != nil {
		return err
	}
	req.Header.Set("Accept", "application/json, text/event-stream")
	req.Header.Set("Content-Type", "application/json")
	res, err := do(req)
	if err != nil {
		return errs.E("gateway", errs.Unavailable, "no response", err).WithHint(c.gatewayHint() + ", or raise --timeout")
	}
	defer res.Body.Close()
	if res.Header.Get("X-Blaxel-Source") == "platform" {
		text, _ := io.ReadAll(io.LimitReader(res.Body, 1<<20)) // a partial message still helps
		return failure(res.StatusCode, text)
	}
	if c.isProxyOfWorkload(res) {
		return proxyError(res)
	}
	if _, err := io.Copy(out, res.Body); err != nil {
		return errs.E("gateway", errs.Unavailable, "the response was interrupted", err)
	}
	if res.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("the server responded with %s", res.Status)
	}
	return nil
}
