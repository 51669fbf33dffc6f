package plane

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"

	"agentdrive/internal/errs"
)

// UploadURL is Call that also asks for an upload URL.
func (c *Client) UploadURL(ctx context.Context, method, path string, in, out any) (string, error) {
	res, err := c.open(ctx, method, c.API+path+"?upload=true", in, "application/json")
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	if out != nil {
		err = json.NewDecoder(res.Body).Decode(out)
	}
	return res.Header.Get("X-Blaxel-Upload-Url"), err
}

// Upload sends an archive to an upload URL. An errs.Invalid from reading it is
// returned as it is.
func (c *Client) Upload(ctx context.Context, to, contentType string, archive io.Reader) error {
	// Behind a proxy, the control plane may not know the scheme, host and prefix by which it is reached.
	if _, token, ok := strings.Cut(to, "/v0/uploads/"); ok {
		to = c.API + "/uploads/" + token
	}
	res, err := c.send(ctx, http.MethodPut, to, archive, contentType, "application/json")
	if failed, ok := errors.AsType[*url.Error](err); ok && errs.Is(failed.Err, errs.Invalid) {
		return failed.Err
	} else if err != nil {
		return err
	}
	return res.Body.Close()
}
