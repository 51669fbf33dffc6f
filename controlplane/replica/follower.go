package replica

import (
	"fmt"
	"net/http"
)

// slotsListener marks a follower's own calls. No forwarded request has it.
const slotsListener = "slots"

// Follow has gateway serve this replica's gateway requests while another replica leads
// whose Member.Gateway is settings. Call it before the first request.
func (r *Router) Follow(settings string, gateway http.Handler) {
	r.settings, r.follower = settings, gateway
}

func (r *Router) servesGateway() bool {
	l := r.election.Leader()
	if r.follower == nil || l.Address == "" {
		return false
	}
	if l.Gateway != r.settings && r.warned.Swap(l.Term) != l.Term {
		r.election.Log.Warn("forwarding all gateway requests, because the leader has another version or other settings", "leader", l.Host,
			"hint", "give all replicas the same builds.json, regions, preview domains and gateway URL")
	}
	return l.Gateway == r.settings
}

// ServeSlots sets the handler that LeaderSlots of other replicas reaches. Call it before Lead.
func (r *Router) ServeSlots(h http.Handler) { r.local[slotsListener] = h }

// LeaderGateway forwards requests to the leader's gateway.
func (r *Router) LeaderGateway() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { r.forward("gateway", w, req) })
}

// LeaderSlots sends requests to the leader's ServeSlots. They wait out an election.
func (r *Router) LeaderSlots() http.RoundTripper { return slotsTransport{r} }

type slotsTransport struct{ *Router }

func (t slotsTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.URL.Host = fmt.Sprint("term-", t.election.Leader().Term)
	req.Header.Set(listenerHeader, slotsListener)
	return t.proxy.Transport.RoundTrip(req)
}
