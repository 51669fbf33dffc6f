package obs

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// scope lists the collectors of a component that ends before its process.
type scope struct {
	mu         sync.Mutex // leaf
	collectors []prometheus.Collector
}

func (s *scope) add(c prometheus.Collector) {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.collectors = append(s.collectors, c)
	}
}

// Scope returns a registry whose metrics appear in r until RemoveAll. It is nil if r is.
func (r *Registry) Scope() *Registry {
	if r == nil {
		return nil
	}
	return &Registry{prom: r.prom, scope: &scope{}}
}

// RemoveAll drops the series of a registry that Scope returned.
func (r *Registry) RemoveAll() {
	if r == nil {
		return
	}
	r.scope.mu.Lock()
	defer r.scope.mu.Unlock()
	for _, c := range r.scope.collectors {
		r.prom.Unregister(c)
	}
	r.scope.collectors = nil
}
