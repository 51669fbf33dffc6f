package sandbox

import (
	"bytes"
	"encoding/json"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/object"
)

// updateNetwork applies spec.network of an update to r.
func (s *Service) updateNetwork(r *resource, req *api.Request) error {
	in := req.Body.(*Sandbox).Spec.Network
	if in == nil && showedRules(req, r) {
		in = map[string]any{}
	}
	return s.applyNetwork(r, in, false)
}

// showedRules reports whether a request is a whole copy of r that had the present rules
// when it was read. If it lacks them now, the client has removed them, which is how the
// SDKs clear rules. Neither a hand-written spec nor an older copy may open the network.
func showedRules(req *api.Request, r *resource) bool {
	for _, field := range []string{"status", "spec.region", "spec.runtime.generation"} {
		if req.Sent(field) == nil {
			return false
		}
	}
	var sent object.Metadata
	if json.Unmarshal(req.Sent("metadata"), &sent) != nil || sent.CreatedAt != object.Time(r.Meta.CreatedAt) {
		return false
	}
	read, err := time.Parse(time.RFC3339, sent.UpdatedAt)
	return sent.UpdatedAt == object.Time(r.Meta.UpdatedAt) || err == nil && read.After(r.Spec.Network.ChangedAfter)
}

// sameRules compares rules without regard to empty lists and objects.
func sameRules(a, b *network) bool { return bytes.Equal(a.canonical(), b.canonical()) }

func (n *network) canonical() []byte {
	var flat network
	if n != nil {
		flat = *n
	}
	flat.Proxy = new(n.proxy())
	text, _ := json.Marshal(flat) // cannot fail for this type
	return text
}
