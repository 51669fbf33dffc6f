package diskfile

import "sync"

// writeQueue lets one worker serve the large writes in their order of arrival. The device takes
// one write at a time anyway, and a stream makes whole blocks only if it stays in order.
type writeQueue struct {
	mu       sync.Mutex // guards requests; leaf
	requests []*request // the first is running
}

// add reports whether the caller must run r.
func (q *writeQueue) add(r *request) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.requests = append(q.requests, r)
	return len(q.requests) == 1
}

// next removes the running request, and returns the request that the caller must run, or nil.
func (q *writeQueue) next() *request {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.requests[0], q.requests = nil, q.requests[1:]; len(q.requests) == 0 {
		return nil
	}
	return q.requests[0]
}
