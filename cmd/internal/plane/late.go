package plane

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"agentdrive/internal/remote"
)

// do sends a request that may take longer than a proxy allows silence: see remote.LateHeader.
func do(req *http.Request) (*http.Response, error) {
	req.Header.Set(remote.LateHeader, "1")
	res, err := httpClient.Do(req)
	if err != nil || res.Header.Get("Content-Type") != remote.LateType {
		return res, err
	}
	var head remote.LateHead
	decoder := json.NewDecoder(res.Body)
	err = decoder.Decode(&head)
	body := io.MultiReader(decoder.Buffered(), res.Body)
	if err == nil {
		_, err = io.CopyN(io.Discard, body, 1) // the end of the line
	}
	if err != nil {
		res.Body.Close()
		return nil, err
	}
	res.StatusCode, res.Status, res.Header = head.Status, fmt.Sprint(head.Status, " ", http.StatusText(head.Status)), head.Header
	res.Body = struct {
		io.Reader
		io.Closer
	}{body, res.Body}
	return res, nil
}
