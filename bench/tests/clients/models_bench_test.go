package clients

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/fakemodel"
)

// BenchmarkFirstToken alternates between a provider on loopback and the gateway in front of it.
func BenchmarkFirstToken(b *testing.B) {
	cluster.Need(b)
	provider := httptest.NewServer(&fakemodel.Provider{})
	defer provider.Close()
	bin, err := cluster.Build(b.TempDir())
	if err != nil {
		b.Fatal(err)
	}
	c := cluster.New(b, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	if err := cmp.Or(os.MkdirAll(c.Data, 0o755), os.WriteFile(filepath.Join(c.Data, "builds.json"),
		fmt.Appendf(nil, `{"allow": [%q]}`, provider.Listener.Addr()), 0o644)); err != nil {
		b.Fatal(err)
	}
	c.Up()
	c.WaitFor("healthy")
	c.Do("connection", "create", "c", "--integration", "openai", "--config", "endpoint="+provider.URL, "--secret", "apiKey="+fakemodel.Key)
	c.Do("policy", "create", "p", "--total", "1000000000", "--per", "day")
	c.Do("model", "create", "plain", "--connection", "c", "--model", "m")
	c.Do("model", "create", "limited", "--connection", "c", "--model", "m", "--policies", "p")
	env := read[map[string]string](b, c, "env")
	models, body := env["BL_RUN_URL"]+"/default/models/", `{"stream":true,"messages":[{"role":"user","content":"`+strings.Repeat("word ", 800)+`"}]}`
	targets := [][3]string{
		{"direct", provider.URL, fakemodel.Key},
		{"gateway", models + "plain", env["BL_API_KEY"]},
		{"policy", models + "limited", env["BL_API_KEY"]},
	}
	times := map[string][]time.Duration{}
	for b.Loop() {
		for _, to := range targets {
			req, _ := http.NewRequest(http.MethodPost, to[1]+"/v1/chat/completions", strings.NewReader(body))
			req.Header.Set("Authorization", "Bearer "+to[2])
			start := time.Now()
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				b.Fatal(err)
			}
			first, _ := bufio.NewReader(res.Body).ReadString('\n')
			times[to[0]] = append(times[to[0]], time.Since(start))
			if _, err := io.Copy(io.Discard, res.Body); err != nil || res.Body.Close() != nil || !strings.Contains(first, "Hello") {
				b.Fatal(first, err)
			}
		}
	}
	for name, list := range times {
		slices.Sort(list)
		b.ReportMetric(medianMillis(list), name+"-p50-ms")
		b.ReportMetric(list[len(list)*99/100].Seconds()*1000, name+"-p99-ms")
	}
}
