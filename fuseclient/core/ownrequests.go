package core

// firstOwnRequest is above the ids of the adapter's requests.
const firstOwnRequest ReqID = 1 << 63

// ownRequests are requests that the client makes of itself.
type ownRequests struct {
	count    ReqID
	answered []func() // continuations, which run outside the code that has answered
}

// newOwnRequest returns an open request whose answer goes to then. args may be nil.
func (c *Client) newOwnRequest(args any, then func(Answer)) *request {
	c.own.count++
	r := &request{id: firstOwnRequest + c.own.count, args: args, arrivedAt: c.now, then: then}
	c.reqs.Set(r.id, r)
	return r
}

// continueOwnRequests reports whether any had been answered.
func (c *Client) continueOwnRequests() (some bool) {
	for c.databases.advance(); len(c.own.answered) > 0; c.databases.advance() {
		shift(&c.own.answered)()
		some = true
	}
	return some
}
