package harness

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/procfs"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"agentdrive/bench/internal/aio"
)

// costUnits says how a step's rate and processor time are shown.
type costUnits struct {
	rate, time           string
	rateScale, timeScale float64 // from bytes a second, and from seconds for each byte
}

var (
	streamUnits = costUnits{"MiB/s", "s/GiB", 1.0 / (1 << 20), 1 << 30}
	pageUnits   = costUnits{"ops/s", "µs/op", 1.0 / aio.PageSize, 1e6 * aio.PageSize}
)

// costedStep is work on one file, whose processor time is measured by process.
type costedStep struct {
	name  string
	flags int // of open
	units costUnits
	run   func(*os.File) (moved int64, err error)
	check func(*os.File) error // runs after the measurement; optional
}

// lastCopyTime is allowed for the third copy of a write, which fsync does not wait for.
const lastCopyTime = 300 * time.Millisecond

// dataPath has the processes that move a target's data.
type dataPath struct{ daemons, servers []procfs.Proc }

func dataPathOf(t *target) (path dataPath) {
	for _, p := range markedProcesses(t.processMark) {
		args, err := p.CmdLine()
		switch {
		case err != nil || slices.Contains(args, metaRole):
		case slices.Contains(args, chunkRole) || slices.Contains(args, floorServerRole):
			path.servers = append(path.servers, p)
		default:
			path.daemons = append(path.daemons, p)
		}
	}
	return path
}

// cost has processor seconds.
type cost struct{ application, daemons, servers float64 }

// cost returns the totals so far. The application is the calling thread.
func (d dataPath) cost() (c cost, err error) {
	read := func(clock int32) float64 {
		var now unix.Timespec
		err = errors.Join(err, os.NewSyscallError("clock_gettime", unix.ClockGettime(clock, &now)))
		return time.Duration(now.Nano()).Seconds()
	}
	for _, p := range d.daemons {
		c.daemons += read(processClock(p.PID))
	}
	for _, p := range d.servers {
		c.servers += read(processClock(p.PID))
	}
	c.application = read(unix.CLOCK_THREAD_CPUTIME_ID)
	return c, err
}

// processClock is clock_getcpuclockid(3). The times in /proc have steps of 10 ms.
func processClock(pid int) int32 { return int32(^pid<<3 | 2) }

func (t *trial) measureCost(step costedStep) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var (
		f             *os.File
		before, after cost
		moved         int64
		elapsed       time.Duration
	)
	time.Sleep(100 * time.Millisecond) // for a new daemon to finish starting
	path, writes := dataPathOf(t.target), step.flags&os.O_WRONLY != 0
	fetchedBefore := t.fetched(path)
	sample := t.observe(func() (err error) {
		if before, err = path.cost(); err != nil {
			return err
		}
		start := time.Now()
		if f, err = os.OpenFile(t.path("data"), step.flags, 0o644); err != nil {
			return err
		}
		if moved, err = step.run(f); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		elapsed = time.Since(start)
		if writes {
			time.Sleep(lastCopyTime)
		}
		after, err = path.cost()
		return err
	})
	defer f.Close()
	fetched := t.fetched(path) - fetchedBefore
	if step.check != nil {
		t.do(func() error { return step.check(f) })
	}
	name := bulkWorkload + ": " + step.name
	sample.Value = float64(moved) / elapsed.Seconds() * step.units.rateScale
	t.record(Metric{Name: name, Unit: step.units.rate}, sample)
	perByte := func(suffix, unit string, total float64) {
		t.record(Metric{Name: name + suffix, Unit: unit, LowerIsBetter: true, detail: true}, Sample{Value: total / float64(moved)})
	}
	daemons, servers := after.daemons-before.daemons, after.servers-before.servers
	perByte(", processor time", step.units.time, (after.application-before.application+daemons+servers)*step.units.timeScale)
	if len(path.servers) == 0 {
		return
	}
	perByte(", daemon's time", step.units.time, daemons*step.units.timeScale)
	perByte(", chunk servers' time", step.units.time, servers*step.units.timeScale)
	if !writes && t.target.floor == nil {
		perByte(", fetched", "bytes/byte", fetched)
	}
}

// fetched returns the block data that a cluster's chunk servers have sent to clients.
func (t *trial) fetched(path dataPath) (total float64) {
	if t.target.floor != nil {
		return 0
	}
	for _, server := range path.servers {
		t.do(func() error {
			metrics, err := scrape(server)
			for _, m := range metrics["agentdrive_drive_bytes_total"].GetMetric() {
				if slices.ContainsFunc(m.Label, func(l *dto.LabelPair) bool { return l.GetValue() == "read" }) {
					total += m.Counter.GetValue()
				}
			}
			return err
		})
	}
	return total
}

// scrape reads a server's metrics from within its network namespace.
func scrape(server procfs.Proc) (map[string]*dto.MetricFamily, error) {
	args, err := server.CmdLine()
	flag := slices.Index(args, "--listen")
	if flag < 0 {
		return nil, errors.Join(err, fmt.Errorf("the server %q has no --listen", args))
	}
	namespace, err := netns.GetFromPid(server.PID)
	if err != nil {
		return nil, err
	}
	defer namespace.Close()
	dial := (&linkEnd{namespace: namespace}).dial
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true, DisableCompression: true}, Timeout: time.Minute}
	reply, err := client.Get("http://" + args[flag+1] + "/metrics")
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	return parser.TextToMetricFamilies(reply.Body)
}
