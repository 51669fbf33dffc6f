package serving

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestHTTPTriggers(t *testing.T) {
	const triggers = `[
		{"type": "http", "configuration": {"path": "/agents/a/hook/", "authenticationType": "Public"}},
		{"type": "http", "configuration": {"path": "agents/a/hook/admin"}},
		{"type": "http", "configuration": {"path": "/webhook", "authenticationType": "public"}},
		{"type": "http", "enabled": false, "configuration": {"path": "agents/a/off"}},
		{"type": "http-async", "configuration": {"path": "agents/a/later", "authenticationType": "public"}}]`
	scenario(t, `{"runtime": {"image": "v1"}}`, func(f *fixture) {
		f.put(`{"runtime": {"image": "bad"}, "triggers": %s}`, triggers)
		f.after(time.Minute, failed, 1)
		if f.PublicPath(f.t.Context(), "w", "a", "/hook") {
			f.t.Error("a failed deployment made the previous revision public")
		}
		f.put(`{"triggers": %s}`, triggers)
		shown, err := json.Marshal(f.render(f.request("{}"), f.after(10*time.Second, deployed, 1)).Spec)
		f.must(err)
		f.put("%s", shown)
		f.after(10*time.Second, deployed, 1)
		for path, want := range map[string]string{
			"/hook/path": "/path", "/later": "success", "/off": "disabled", "/webhook/path": "/path",
			"/": "private", "/hooks": "private", "/hook%2Fpath": "private", "/hook/admin/path": "private",
		} {
			w := httptest.NewRecorder()
			err := f.Serve("w", "a", w, httptest.NewRequest(http.MethodPost, path, nil))
			if public := f.PublicPath(f.t.Context(), "w", "a", path); public != (err == nil) || !strings.Contains(fmt.Sprint(w.Body, err), want) {
				f.t.Errorf("%s: public %t, %s, %v; want %s", path, public, w.Body, err, want)
			}
		}
		for trigger, want := range map[string]string{
			`{"type": "queue"}`: "not implemented",
			`{"type": "cron", "configuration": {"schedule": "* * * * *", "tasks": [{"ids": [9007199254740993]}]}}`: "send it as a string",

			`{"type": "cron"}`: "needs configuration.schedule",
			`{"type": "cron", "configuration": {"schedule": "hourly"}}`:          "five cron fields",
			`{"type": "http", "configuration": {"schedule": "* * * * *"}}`:       "only to a trigger of type cron",
			`{"type": "http", "configuration": {"path": "sandboxes/b"}}`:         "agents/a/hook",
			`{"type": "http", "configuration": {"path": "agents/a/.."}}`:         "agents/a/hook",
			`{"type": "http", "configuration": {"authenticationType": "open"}}`:  "public or private",
			`{"type": "http"}, {"type": "http", "configuration": {"path": "/"}}`: "two triggers",
		} {
			if _, err := f.update(f.t.Context(), f.request(`{"triggers": [`+trigger+`]}`)); !strings.Contains(fmt.Sprint(err), want) {
				f.t.Errorf("%s: got %v, want %q", trigger, err, want)
			}
		}
	})
}

func TestRetries(t *testing.T) {
	for retries, want := range []string{"503 [1] body", "503 [2] body", "200 [3] body", "200 [3] body"} {
		w, attempts := httptest.NewRecorder(), 0
		err := withRetries(retries, w, httptest.NewRequest(http.MethodPost, "/", strings.NewReader("body")),
			func(w http.ResponseWriter, r *http.Request) error {
				attempts++
				w.Header().Add("Attempt", fmt.Sprint(attempts))
				w.WriteHeader(map[bool]int{false: 503, true: 200}[attempts == 3])
				_, err := io.Copy(w, r.Body)
				return err
			})
		if got := fmt.Sprint(w.Code, " ", w.Header()["Attempt"], " ", w.Body); got != want || err != nil {
			t.Errorf("%d retries: %s, %v; want %s", retries, got, err, want)
		}
	}
}

func TestCronTriggers(t *testing.T) {
	const spec = `{"runtime": {"image": "v1"}, "triggers": [
		{"type": "Cron", "configuration": {"schedule": "*/10 * * * *", "tasks": [{"n": 1}, {"n": 2}]}},
		{"type": "cron", "enabled": false, "configuration": {"schedule": "* * * * *"}}]}`
	scenario(t, spec, func(f *fixture) {
		want := func(after time.Duration, requests int) {
			f.t.Helper()
			time.Sleep(after)
			log, err := f.Logs(f.t.Context(), "w", "a")
			if got := strings.Count(fmt.Sprint(log), "attempt 1: status 200"); got != requests || err != nil {
				f.t.Errorf("%d requests, want %d: %v, %v", got, requests, log, err)
			}
		}
		want(9*time.Minute, 0)
		want(2*time.Minute, 2)
		f.restart()
		want(time.Minute, 2)
		f.stop()
		time.Sleep(time.Hour)
		f.restart()
		want(time.Minute, 4)
		f.put(`{"enabled": false}`)
		want(10*time.Minute, 4)
		f.put(`{"enabled": true}`)
		want(time.Minute, 4)
		want(10*time.Minute, 6)
	})
}
