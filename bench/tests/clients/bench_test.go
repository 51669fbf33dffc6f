package clients

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
)

func benchCluster(b *testing.B, flags ...string) (*cluster.Cluster, bl) {
	cluster.Need(b)
	bin, err := cluster.Build(b.TempDir())
	if err != nil {
		b.Fatal(err)
	}
	c := cluster.New(b, cluster.Options{Bin: bin, Platform: append(flags, "--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0")})
	images(b, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	return c, bl{t: b, env: read[map[string]string](b, c, "env")}
}

func timed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

func medianMillis(times []time.Duration) float64 {
	slices.Sort(times)
	return times[len(times)/2].Seconds() * 1000
}

// timeGet measures a request that must succeed.
func (b bl) timeGet(url string) time.Duration {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		b.t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+b.env["BL_API_KEY"])
	return timed(func() {
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			b.t.Fatal(err)
		}
		defer res.Body.Close()
		if text, err := io.ReadAll(res.Body); err != nil || res.StatusCode != http.StatusOK {
			b.t.Fatalf("%s: %s %v", res.Status, text, err)
		}
	})
}

// BenchmarkDeployed measures agents and jobs. Each part fixes its own number of
// samples, so run it with -benchtime 1x.
func BenchmarkDeployed(b *testing.B) {
	c, api := benchCluster(b)
	project := projectDir(b, map[string]string{
		"Dockerfile":  "FROM blaxel/py-app\nCOPY hello /\nCMD [\"/hello\"]",
		"blaxel.toml": "type = 'agent'\nname = 'hello'\nruntime.memory = 256",
	})
	if out, err := exec.Command("go", "build", "-o", filepath.Join(project, "hello"), "./testdata/hello").CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}
	url := read[struct{ URL string }](b, c, "deploy", project).URL

	b.Run("gateway", func(b *testing.B) {
		direct := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
		defer direct.Close()
		var through, reference []time.Duration
		for range 5000 {
			through, reference = append(through, api.timeGet(url)), append(reference, api.timeGet(direct.URL))
		}
		b.ReportMetric(medianMillis(through), "gateway-ms")
		b.ReportMetric(medianMillis(reference), "direct-ms")
	})
	b.Run("cold-start", func(b *testing.B) {
		var times []time.Duration
		for range 21 {
			for _, step := range []struct{ enabled, status string }{{"false", "DEACTIVATED"}, {"true", "DEPLOYED"}} {
				api.ask("PUT", api.env["BL_API_URL"]+"/agents/hello", `{"spec": {"enabled": `+step.enabled+`}}`, nil)
				c.Eventually(step.status, func() bool { return strings.Contains(c.Do("agent", "list"), step.status) })
			}
			if strings.Contains(c.Do("status", "--json"), "agents/hello") {
				b.Fatal("the agent is not at scale zero")
			}
			times = append(times, api.timeGet(url))
		}
		b.ReportMetric(medianMillis(times), "median-ms")
		b.ReportMetric(slices.Max(times).Seconds()*1000, "max-ms")
	})
	b.Run("redeploy", func(b *testing.B) {
		var times []time.Duration
		for release := range 4 {
			dir := projectDir(b, map[string]string{
				"blaxel.toml": "type = 'agent'\nname = 'python'\nruntime.memory = 256", "requirements.txt": "pip",
				"main.py": fmt.Sprintf("# release %d\nimport os, http.server as h\nh.test(h.SimpleHTTPRequestHandler, port=int(os.environ['PORT']))", release),
			})
			times = append(times, timed(func() { c.Do("deploy", dir) }))
		}
		b.ReportMetric(times[0].Seconds(), "first-s")
		b.ReportMetric(medianMillis(times[1:])/1000, "again-s")
	})
	b.Run("1000-tasks", func(b *testing.B) {
		c.Do("deploy", projectDir(b, map[string]string{
			"Dockerfile": "FROM blaxel/py-app\nCMD [\"true\"]", "blaxel.toml": "type = 'job'\nname = 'true'\nruntime.memory = 128",
		}))
		tasks := `{"tasks": [{}` + strings.Repeat(", {}", 999) + `]}`
		var r cluster.Result
		took := timed(func() {
			r = cluster.Exec(b.Context(), c.Root, 20*time.Minute, []string{"AGENTDRIVE_DATA=" + c.Data},
				c.Bin(), "run", "job", "true", "--data", tasks, "--timeout", "20m")
		})
		if r.Code != 0 {
			b.Fatalf("after %v: %s%s", took, r.Stderr, c.Do("job", "logs", "true"))
		}
		b.ReportMetric(took.Seconds(), "s")
	})
}

// BenchmarkStandby measures what 500 frozen sandboxes cost the cluster's processes
// over a minute, and then the first response of 100 of them. Run it with -benchtime 1x.
func BenchmarkStandby(b *testing.B) {
	const sandboxes, period = 500, time.Minute
	c, api := benchCluster(b, "--standby-after", "2s")
	var creating errgroup.Group
	creating.SetLimit(8)
	for i := range sandboxes {
		creating.Go(func() error {
			if r := c.Run("sandbox", "create", fmt.Sprint("s", i), "--memory", "128"); r.Code != 0 {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
	}
	if err := creating.Wait(); err != nil {
		b.Fatal(err)
	}
	for i := range sandboxes {
		c.Eventually("standby", func() bool { return api.state(fmt.Sprint("s", i)) == "STANDBY" })
	}
	pids := cluster.Processes(c.Root)
	cpu := func() (seconds float64) {
		for _, pid := range pids {
			if p, err := procfs.NewProc(pid); err == nil {
				stat, _ := p.Stat() // zero if it has just exited
				seconds += stat.CPUTime()
			}
		}
		return seconds
	}
	before := cpu()
	time.Sleep(period)
	b.ReportMetric(100*(cpu()-before)/period.Seconds(), "%core")
	var times []time.Duration
	for i := range 100 {
		times = append(times, api.timeGet(fmt.Sprintf("%s/default/sandboxes/s%d/health", api.env["BL_RUN_URL"], i)))
	}
	b.ReportMetric(medianMillis(times), "resume-ms")
}
