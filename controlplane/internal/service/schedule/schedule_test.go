package schedule

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

// fixture is also the one sandbox, "box", and the encryption.
type fixture struct {
	*apitest.Client
	t       *testing.T
	service *Service
	mu      sync.Mutex
	uid     string
	started []string
}

func (f *fixture) UID(_ context.Context, _, name string) (string, error) {
	if name != "box" {
		return "", errs.E("", errs.NotExist, "sandbox not found", nil)
	}
	return f.uid, nil
}

func (f *fixture) ServeUID(_, _, _ string, w http.ResponseWriter, r *http.Request) error {
	var in SandboxScheduleInput
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		return err
	}
	if in.Command == "refused" {
		http.Error(w, `{"error": "no such directory"}`, http.StatusUnprocessableEntity)
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.started = append(f.started, in.Command+in.Env["KEY"])
	return nil
}

func (f *fixture) Seal(_ string, v manifest.Variable, _ []manifest.Variable) (manifest.Variable, error) {
	v.Value = strings.ToUpper(v.Value)
	return v, nil
}

func (f *fixture) Open(_ string, v manifest.Variable) (string, error) {
	return strings.ToLower(v.Value), nil
}

const (
	schedules = "/v0/sandboxes/box/schedules"
	history   = "/v0/sandboxes/box/schedule-executions"
)

func scenario(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, uid: "first"}
		f.service = New(Config{Records: kernel.NewMemory(), Sandboxes: f, Secrets: f})
		f.Client = apitest.New(t, apitest.Admin, f.service)
		test(f)
	})
}

// runFor is the life of one control plane process.
func (f *fixture) runFor(d time.Duration, wantStarted string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), d)
	defer cancel()
	f.started = nil
	f.service.Run(ctx)
	if strings.Join(f.started, " ") != wantStarted {
		f.t.Errorf("started %q, want %q", f.started, wantStarted)
	}
}

func (f *fixture) want(method, path string, body any, status int, text string) {
	f.t.Helper()
	if got := f.Do(method, path, body); got.Status != status || !strings.Contains(string(got.Body), text) {
		f.t.Errorf("%s %s %v: %d %s; want %d with %s", method, path, body, got.Status, got.Body, status, text)
	}
}

func TestCronCatchesUpOnceAndBoundsItsHistory(t *testing.T) {
	scenario(t, func(f *fixture) {
		f.want("POST", schedules,
			`{"id": "tick", "type": "Cron", "value": "* * * * *", "maxExecutions": 2, "input": {"command": "a", "env": {"KEY": "x"}}}`,
			200, `"KEY":"********"`)
		f.runFor(190*time.Second, "ax ax ax")
		f.runFor(time.Second, "")
		time.Sleep(time.Hour)
		f.runFor(time.Second, "ax")
		f.want("GET", history, nil, 200, `"total":2`)
		f.want("PUT", schedules+"/tick", `{"type": "cron", "value": "0 * * * *", "input": {"command": "b"}}`, 200, `"timeout":600`)
		f.runFor(time.Hour, "b")
		f.want("DELETE", schedules+"/tick", nil, 200, "tick")
		f.runFor(2*time.Hour, "")
	})
}

func TestOneTimeSchedules(t *testing.T) {
	scenario(t, func(f *fixture) {
		f.want("POST", schedules, `{"id": "once", "type": "sleep", "value": "30m", "input": {"command": "a"}}`, 200, `"type":"at"`)
		f.want("POST", schedules, `{"type": "at", "value": "2000-01-01T02:00:00+01:00", "input": {"command": "refused"}}`, 200, "schedule-")
		f.want("GET", schedules+"?type=cron", nil, 200, `"data":[]`)
		f.runFor(29*time.Minute, "")
		f.runFor(time.Hour, "a")
		f.want("GET", schedules+"/once", nil, 404, "removed when it has fired")
		f.want("GET", history, nil, 200, `"status":"failed","statusCode":422,"error":"no such directory"`)
	})
}

func TestSchedulesEndWithTheirSandbox(t *testing.T) {
	scenario(t, func(f *fixture) {
		f.want("POST", schedules, `{"type": "cron", "value": "* * * * *", "input": {"command": "a"}}`, 200, "")
		f.runFor(90*time.Second, "a")
		f.uid = "second"
		f.runFor(time.Hour, "")
		if left, err := f.service.Records.List(f.t.Context(), "", "", 0); err != nil || len(left) != 0 {
			f.t.Errorf("%d records are left, %v", len(left), err)
		}
	})
}

func TestRefusals(t *testing.T) {
	scenario(t, func(f *fixture) {
		const input = `"input": {"command": "a"}}`
		for body, want := range map[string]string{
			`{"type": "daily", "value": "1", ` + input:                   "cron, at or sleep",
			`{"type": "cron", "value": "* *", ` + input:                  "five cron fields",
			`{"type": "at", "value": "2030-01-01 12:00", ` + input:       "with a zone",
			`{"type": "at", "value": "1999-01-01T00:00:00Z", ` + input:   "in the past",
			`{"type": "sleep", "value": "soon", ` + input:                "value",
			`{"type": "sleep", "value": "1h", "id": "a b", ` + input:     "letters",
			`{"type": "sleep", "value": "1h", "input": {"command": ""}}`: "command is required",
		} {
			f.want("POST", schedules, body, 400, want)
		}
		f.want("GET", "/v0/sandboxes/typo/schedules", nil, 404, "not found")
		for range maxSchedules {
			f.want("POST", schedules, `{"type": "sleep", "value": "1h", `+input, 200, "")
		}
		f.want("POST", schedules, `{"type": "sleep", "value": "1h", `+input, 400, "delete one first")
	})
}
