package obs

import (
	"math"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Sample is one metric at one moment.
type Sample struct {
	Name   string
	Help   string
	Kind   Kind
	Labels []Label // by key
	Value  float64 // of a counter or gauge

	// Of a histogram: Counts[i] observations were at most Bounds[i] and above
	// Bounds[i-1]; the last count has no bound.
	Bounds []float64
	Counts []uint64
	Sum    float64
}

// Count is the number of observations of a histogram.
func (s Sample) Count() uint64 {
	var n uint64
	for _, c := range s.Counts {
		n += c
	}
	return n
}

// Quantile estimates the q-quantile (0 to 1) of a histogram, evenly within a
// bucket; values beyond the last bound count as that bound. NaN when nothing
// was observed.
func (s Sample) Quantile(q float64) float64 {
	total := s.Count()
	if total == 0 {
		return math.NaN()
	}
	rank := q * float64(total)
	var below float64
	for i, c := range s.Counts {
		if i == len(s.Bounds) {
			break
		}
		if here := float64(c); here > 0 && below+here >= rank {
			low := 0.0
			if i > 0 {
				low = s.Bounds[i-1]
			}
			return low + (s.Bounds[i]-low)*(rank-below)/here
		}
		below += float64(c)
	}
	return s.Bounds[len(s.Bounds)-1]
}

// Snapshot reads all counters, gauges and histograms, ordered by name and labels.
// Daemons send it over their control sockets.
func (r *Registry) Snapshot() []Sample {
	families, _ := r.prom.Gather() // on error, it still returns all that it could collect
	samples := []Sample{}
	for _, family := range families {
		for _, m := range family.Metric {
			s := Sample{Name: family.GetName(), Help: family.GetHelp()}
			for _, l := range m.Label {
				s.Labels = append(s.Labels, Label{l.GetName(), l.GetValue()})
			}
			switch family.GetType() {
			case dto.MetricType_COUNTER:
				s.Kind, s.Value = KindCounter, m.Counter.GetValue()
			case dto.MetricType_GAUGE:
				s.Kind, s.Value = KindGauge, m.Gauge.GetValue()
			case dto.MetricType_HISTOGRAM:
				s.Kind, s.Sum = KindHistogram, m.Histogram.GetSampleSum()
				var below uint64
				for _, b := range m.Histogram.Bucket {
					s.Bounds, s.Counts = append(s.Bounds, b.GetUpperBound()), append(s.Counts, b.GetCumulativeCount()-below)
					below = b.GetCumulativeCount()
				}
				s.Counts = append(s.Counts, m.Histogram.GetSampleCount()-below)
			default:
				continue
			}
			samples = append(samples, s)
		}
	}
	return samples
}

// SnapshotHandler serves another process's snapshot to Prometheus.
func SnapshotHandler(samples []Sample) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(snapshotCollector(samples))
	return scrapeHandler(registry)
}

type snapshotCollector []Sample

// Describe implements prometheus.Collector, as an unchecked collector.
func (snapshotCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c snapshotCollector) Collect(out chan<- prometheus.Metric) {
	for _, s := range c {
		desc := prometheus.NewDesc(s.Name, s.Help, nil, labelMap(s.Labels))
		m, err := s.metric(desc)
		if err != nil {
			m = prometheus.NewInvalidMetric(desc, err)
		}
		out <- m
	}
}

func (s Sample) metric(desc *prometheus.Desc) (prometheus.Metric, error) {
	switch s.Kind {
	case KindCounter:
		return prometheus.NewConstMetric(desc, prometheus.CounterValue, s.Value)
	case KindGauge:
		return prometheus.NewConstMetric(desc, prometheus.GaugeValue, s.Value)
	}
	buckets := map[float64]uint64{}
	var total uint64
	for i := range min(len(s.Bounds), len(s.Counts)) {
		total += s.Counts[i]
		buckets[s.Bounds[i]] = total
	}
	return prometheus.NewConstHistogram(desc, s.Count(), s.Sum, buckets)
}
