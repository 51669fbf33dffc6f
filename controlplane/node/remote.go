package node

import "net/http"

// Locator is an Agent whose sandboxes other processes can reach. They have no standby.
type Locator interface {
	// Locate returns the address of a sandbox for Remote.Serve, or "" if it is not running.
	Locate(id string) string
}

// Remote reaches the sandboxes of a Locator in another process.
type Remote interface {
	// Passes reports whether the sandbox answers a request without the help of its Agent.
	Passes(r *http.Request) bool
	// Serve is Agent.ServeSandbox for such a request.
	Serve(id, address string, w http.ResponseWriter, r *http.Request)
}
