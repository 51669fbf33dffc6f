package obs

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// CounterSet registers counters that come and go. At each scrape, list emits every series
// once, with a value for each of keys. It replaces a set of the same name and labels.
func (r *Registry) CounterSet(name, help string, keys []string, list func(emit func(float64, ...string)), labels ...Label) {
	r.replace(&counterSet{prometheus.NewDesc(name, help, keys, labelMap(labels)), list})
}

type counterSet struct {
	desc *prometheus.Desc
	list func(emit func(float64, ...string))
}

// Describe implements prometheus.Collector.
func (c *counterSet) Describe(out chan<- *prometheus.Desc) { out <- c.desc }

// Collect implements prometheus.Collector.
func (c *counterSet) Collect(out chan<- prometheus.Metric) {
	c.list(func(count float64, values ...string) {
		for i := range values {
			values[i] = strings.ToValidUTF8(values[i], "?")
		}
		out <- prometheus.MustNewConstMetric(c.desc, prometheus.CounterValue, count, values...)
	})
}
