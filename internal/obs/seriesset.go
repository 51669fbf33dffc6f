package obs

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// CounterSet registers counters that come and go. At each scrape, list emits every series
// once, with a value for each of keys. It replaces a set of the same name and labels.
func (r *Registry) CounterSet(name, help string, keys []string, list func(emit func(float64, ...string)), labels ...Label) {
	r.replace(&seriesSet{prometheus.NewDesc(name, help, keys, labelMap(labels)), prometheus.CounterValue, list})
}

// GaugeSet is CounterSet for values that go up and down.
func (r *Registry) GaugeSet(name, help string, keys []string, list func(emit func(float64, ...string)), labels ...Label) {
	r.replace(&seriesSet{prometheus.NewDesc(name, help, keys, labelMap(labels)), prometheus.GaugeValue, list})
}

type seriesSet struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	list func(emit func(float64, ...string))
}

// Describe implements prometheus.Collector.
func (c *seriesSet) Describe(out chan<- *prometheus.Desc) { out <- c.desc }

// Collect implements prometheus.Collector.
func (c *seriesSet) Collect(out chan<- prometheus.Metric) {
	c.list(func(count float64, values ...string) {
		for i := range values {
			values[i] = strings.ToValidUTF8(values[i], "?")
		}
		out <- prometheus.MustNewConstMetric(c.desc, c.kind, count, values...)
	})
}
