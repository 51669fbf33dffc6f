package node

import "net/http"

// Locator is an Agent whose sandboxes other processes can reach.
type Locator interface {
	// Locate returns the address of a sandbox for Remote.Serve, or "" if it is not running.
	Locate(id string) string
}

// Waker is a Locator with standby.
type Waker interface {
	// Wake keeps a sandbox out of standby until leave is called, as a request does.
	Wake(id string) (leave func(), err error)
}

// Remote reaches the sandboxes of a Locator in another process.
type Remote interface {
	// Passes reports whether the sandbox answers a request without the help of its Agent.
	Passes(r *http.Request) bool
	// Serve is Agent.ServeSandbox for such a request.
	Serve(id, address string, w http.ResponseWriter, r *http.Request)
}
