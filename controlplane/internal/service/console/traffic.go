package console

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"agentdrive/metaserver/meta"
)

const (
	sampleInterval = time.Second      // at least
	maxSampleGap   = 15 * time.Second // after a longer pause, a sample is only a baseline
	keepSamples    = 5 * time.Minute
	trafficMetric  = "agentdrive_drive_bytes_total"

	allDrives meta.DriveID = 0
)

// Rate is the throughput between mounts and chunk servers since the previous sample.
type Rate struct {
	Time  int64  `json:"time" doc:"Unix milliseconds"`
	Read  uint64 `json:"read" doc:"Bytes per second"`
	Write uint64 `json:"write" doc:"Bytes per second, for one copy"`
}

type transfer struct{ read, write float64 }

type byDrive map[meta.DriveID]transfer

// sample is immutable.
type sample struct {
	at    time.Time
	rates byDrive
}

type samples []sample

func (all samples) of(drive meta.DriveID) []Rate {
	rates := make([]Rate, len(all))
	for i, s := range all {
		rates[i] = Rate{s.at.UnixMilli(), uint64(s.rates[drive].read), uint64(s.rates[drive].write)}
	}
	return rates
}

// traffic samples the chunk servers' metrics, but only when a request needs them.
type traffic struct {
	mu       sync.Mutex // held during a scrape
	at       time.Time
	counters map[string]byDrive // by address, of the servers that responded
	samples  samples
}

type clusterMap interface {
	Map(context.Context) (*meta.MapReply, error)
}

// recent returns the kept samples, and first takes a new sample if that is due. Without the cluster map it leaves a gap.
func (t *traffic) recent(ctx context.Context, cluster clusterMap) samples {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.at) >= sampleInterval {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		if m, err := cluster.Map(ctx); err == nil {
			t.add(time.Now(), scrapeAll(ctx, m.ChunkServers), m.Copies)
		}
	}
	return slices.Clone(t.samples)
}

// add compares each server with itself, so that one that leaves or returns causes no spike.
func (t *traffic) add(now time.Time, counters map[string]byDrive, copies int) {
	previous, elapsed := t.counters, now.Sub(t.at)
	t.at, t.counters = now, counters
	t.samples = slices.DeleteFunc(t.samples, func(s sample) bool { return now.Sub(s.at) > keepSamples })
	if elapsed > maxSampleGap || len(counters) == 0 {
		return
	}
	rate := func(before, after float64) float64 {
		if after < before { // the counter was reset
			before = 0
		}
		return (after - before) / elapsed.Seconds()
	}
	rates, stored := byDrive{}, float64(max(1, min(copies, len(counters))))
	for server, drives := range counters {
		for drive, total := range drives {
			before, known := previous[server]
			if !known || total == before[drive] {
				continue
			}
			read, write := rate(before[drive].read, total.read), rate(before[drive].write, total.write)/stored
			for _, id := range []meta.DriveID{drive, allDrives} {
				rates[id] = transfer{rates[id].read + read, rates[id].write + write}
			}
		}
	}
	t.samples = append(t.samples, sample{now, rates})
}

func scrapeAll(ctx context.Context, servers []meta.ServerInfo) map[string]byDrive {
	var (
		mu       sync.Mutex
		scraping sync.WaitGroup
	)
	counters := map[string]byDrive{}
	for _, s := range servers {
		scraping.Go(func() {
			if drives, err := scrape(ctx, s.Address); err == nil { // the status reports servers that are down
				mu.Lock()
				defer mu.Unlock()
				counters[s.Address] = drives
			}
		})
	}
	scraping.Wait()
	return counters
}

// unproxied ignores proxy settings.
var unproxied = &http.Client{Transport: &http.Transport{IdleConnTimeout: maxSampleGap, DisableCompression: true}}

func scrape(ctx context.Context, address string) (byDrive, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	res, err := unproxied.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(res.Body)
	if err != nil {
		return nil, err
	}
	drives := byDrive{}
	for _, m := range families[trafficMetric].GetMetric() {
		labels := map[string]string{}
		for _, l := range m.Label {
			labels[l.GetName()] = l.GetValue()
		}
		id, err := strconv.ParseUint(labels["drive"], 10, 64)
		if err != nil {
			return nil, err
		}
		total := drives[meta.DriveID(id)]
		if labels["op"] == "write" {
			total.write = m.GetCounter().GetValue()
		} else {
			total.read = m.GetCounter().GetValue()
		}
		drives[meta.DriveID(id)] = total
	}
	return drives, nil
}
