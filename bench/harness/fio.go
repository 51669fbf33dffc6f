package harness

import (
	"bytes"
	"embed"
	"encoding/json"
	"fmt"
	"strings"
)

//go:embed fio/*.fio
var jobFiles embed.FS

func fioJobs(t *trial) {
	t.fio("seq-write", Metric{Name: "sequential write + fsync", Unit: "MiB/s", durable: true})
	if t.remount() {
		t.fio("seq-read", Metric{Name: "fresh mount: sequential read", Unit: "MiB/s"})
		t.remount()
		t.fio("rand-read", ops("fresh mount: 4 KiB random read"))
	}
	t.fio("rand-read-direct", ops("4 KiB random read, direct, depth 16"))
	if !t.target.volatile {
		t.fio("rand-write-fsync", durableOps("4 KiB random write + fsync"))
		t.fio("rand-write-direct", durableOps("4 KiB random write, direct, depth 16"))
	}
}

// fio runs one job file and records the rate that fio reports.
func (t *trial) fio(job string, m Metric) {
	var result struct {
		Jobs [1]struct {
			Read, Write struct {
				IOPS  float64 `json:"iops"`
				Bytes float64 `json:"bw_bytes"`
			}
		}
	}
	s := t.observe(func() error {
		text, err := jobFiles.ReadFile("fio/" + job + ".fio")
		if err != nil {
			return err
		}
		// With --thread, fio has no child processes that would outlive an interrupt.
		cmd := command(t.ctx, "fio", "--thread", "--output-format=json", "-")
		cmd.Env = append(cmd.Env, fmt.Sprint("SIZE=", t.cfg.FileSize), fmt.Sprintf("RUNTIME=%dms", t.cfg.Duration.Milliseconds()))
		var stderr strings.Builder
		cmd.Dir, cmd.Stdin, cmd.Stderr = t.dir, bytes.NewReader(text), &stderr
		out, err := cmd.Output()
		notes, _, _ := bytes.Cut(out, []byte("{")) // fio prints some messages before the JSON
		if err == nil {
			err = json.Unmarshal(out[len(notes):], &result)
		}
		if err != nil {
			return fmt.Errorf("fio job %s: %w: %s%s", job, err, notes, &stderr)
		}
		return nil
	})
	j := result.Jobs[0]
	s.Value = j.Read.IOPS + j.Write.IOPS
	if m.Unit == "MiB/s" {
		s.Value = (j.Read.Bytes + j.Write.Bytes) / (1 << 20)
	}
	t.record(m, s)
}
