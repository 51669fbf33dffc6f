package obs

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Label is one dimension of a metric. Values come from small fixed sets, not
// from users: every combination lives as long as the process.
type Label struct{ Key, Value string }

// Kind tells metrics apart.
type Kind uint8

// The kinds.
const (
	KindCounter Kind = iota
	KindGauge
	KindHistogram
)

// String is the Prometheus name of the kind.
func (k Kind) String() string {
	return [...]string{KindCounter: "counter", KindGauge: "gauge", KindHistogram: "histogram"}[k]
}

// Registry holds the metrics of a process in a Prometheus registry. Safe for
// concurrent use.
//
// Registering a name again with the same labels returns the existing instrument.
// Doing so with another kind, help text or set of label names panics.
type Registry struct {
	prom      *prometheus.Registry
	replacing sync.Mutex // makes replacing a function one step
	scope     *scope     // nil unless Scope made the registry
}

// NewRegistry makes an empty registry.
func NewRegistry() *Registry { return &Registry{prom: prometheus.NewRegistry()} }

// Counter only grows.
type Counter struct {
	v         atomic.Uint64
	collector prometheus.Collector
}

// Inc adds one.
func (c *Counter) Inc() { c.v.Add(1) }

// Add adds n.
func (c *Counter) Add(n uint64) { c.v.Add(n) }

// Value is the count so far.
func (c *Counter) Value() uint64 { return c.v.Load() }

// Gauge goes up and down.
type Gauge struct{ v atomic.Int64 }

// Set replaces the value.
func (g *Gauge) Set(v int64) { g.v.Store(v) }

// Add changes the value by n.
func (g *Gauge) Add(n int64) { g.v.Add(n) }

// Value is the current value.
func (g *Gauge) Value() int64 { return g.v.Load() }

// Histogram counts observations in buckets of fixed upper bounds.
type Histogram struct{ prom prometheus.Histogram }

// Observe counts v. NaN is not counted.
func (h *Histogram) Observe(v float64) {
	if !math.IsNaN(v) {
		h.prom.Observe(v)
	}
}

// ObserveDuration counts d in seconds.
func (h *Histogram) ObserveDuration(d time.Duration) { h.Observe(d.Seconds()) }

// LatencyBounds are bucket bounds from 10 microseconds to 20 seconds, in
// steps of about 2: a local upcall and a dead disk both fall inside.
func LatencyBounds() []float64 {
	var out []float64
	for base := 1e-5; base < 20; base *= 10 {
		out = append(out, base, 2*base, 5*base)
	}
	return out[:len(out)-1]
}

// SizeBounds are bucket bounds from 512 bytes to 8 MiB, in steps of 4.
func SizeBounds() []float64 {
	var out []float64
	for v := 512.0; v <= 8<<20; v *= 4 {
		out = append(out, v)
	}
	return out
}

// Counter registers a counter. Unlike a prometheus.Counter, it is cheap to read back.
func (r *Registry) Counter(name, help string, labels ...Label) *Counter {
	c := new(Counter)
	c.collector = prometheus.NewCounterFunc(prometheus.CounterOpts(options(name, help, labels)), func() float64 { return float64(c.Value()) })
	return register(r, c, c.collector)
}

// Remove drops the series of a counter that r returned.
func (r *Registry) Remove(c *Counter) { r.prom.Unregister(c.collector) }

// Gauge registers a gauge.
func (r *Registry) Gauge(name, help string, labels ...Label) *Gauge {
	g := new(Gauge)
	return register(r, g, prometheus.NewGaugeFunc(prometheus.GaugeOpts(options(name, help, labels)), func() float64 { return float64(g.Value()) }))
}

// Histogram registers a histogram with ascending upper bounds; values above
// the last go to an unbounded bucket.
func (r *Registry) Histogram(name, help string, bounds []float64, labels ...Label) *Histogram {
	h := prometheus.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: bounds, ConstLabels: labelMap(labels)})
	return register(r, &Histogram{h}, h)
}

// GaugeFunc registers a gauge that calls read at each scrape. read must be quick
// and safe for concurrent use. It replaces a function of the same name and labels.
func (r *Registry) GaugeFunc(name, help string, read func() float64, labels ...Label) {
	r.replace(prometheus.NewGaugeFunc(prometheus.GaugeOpts(options(name, help, labels)), read))
}

// CounterFunc is GaugeFunc for a value that only grows.
func (r *Registry) CounterFunc(name, help string, read func() float64, labels ...Label) {
	r.replace(prometheus.NewCounterFunc(prometheus.CounterOpts(options(name, help, labels)), read))
}

func (r *Registry) replace(c prometheus.Collector) {
	r.replacing.Lock()
	defer r.replacing.Unlock()
	r.prom.Unregister(c)
	r.prom.MustRegister(c)
	r.scope.add(c)
}

// registered ties a collector to its instrument, so that register can find it again.
type registered[T Counter | Gauge | Histogram] struct {
	prometheus.Collector
	instrument *T
}

func register[T Counter | Gauge | Histogram](r *Registry, instrument *T, c prometheus.Collector) *T {
	err := r.prom.Register(registered[T]{c, instrument})
	if err == nil {
		r.scope.add(c)
		return instrument
	}
	if duplicate, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok {
		if existing, ok := duplicate.ExistingCollector.(registered[T]); ok {
			return existing.instrument
		}
	}
	panic(err)
}

func options(name, help string, labels []Label) prometheus.Opts {
	return prometheus.Opts{Name: name, Help: help, ConstLabels: labelMap(labels)}
}

func labelMap(labels []Label) prometheus.Labels {
	out := prometheus.Labels{}
	for _, l := range labels {
		out[l.Key] = l.Value
	}
	return out
}
