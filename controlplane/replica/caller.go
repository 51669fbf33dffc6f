package replica

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/http"

	"agentdrive/controlplane/node"
	"agentdrive/internal/trust"
)

// callerHeader has a node.Caller behind its code. No service sees it, so none can pass it on to a workload.
const callerHeader = "X-Agentdrive-Caller"

// PassCaller tells a replica which sandbox has sent a request that arrived at this process.
func PassCaller(out *http.Request, key *trust.Key) {
	out.Header.Del(callerHeader)
	if caller, ok := out.Context().Value(http.LocalAddrContextKey).(node.Caller); ok {
		text, _ := json.Marshal(caller) // strings always encode
		out.Header.Set(callerHeader, base64.StdEncoding.EncodeToString(append(key.Code(callerHeader, text), text...)))
	}
}

// withCaller undoes PassCaller.
func withCaller(req *http.Request, key *trust.Key) *http.Request {
	signed, err := base64.StdEncoding.DecodeString(req.Header.Get(callerHeader))
	req.Header.Del(callerHeader)
	if err != nil || len(signed) < trust.CodeSize {
		return req
	}
	var caller node.Caller
	code, text := signed[:trust.CodeSize], signed[trust.CodeSize:]
	if !key.Checks(callerHeader, text, code) || json.Unmarshal(text, &caller) != nil {
		return req
	}
	return req.WithContext(context.WithValue(req.Context(), http.LocalAddrContextKey, caller))
}
