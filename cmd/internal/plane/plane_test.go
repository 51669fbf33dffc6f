package plane

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func TestEnvironment(t *testing.T) {
	d := In(cluster.Dir(t.TempDir()))
	if _, err := d.Environment(""); !errs.Is(err, errs.NotExist) {
		t.Fatalf("before there is any: %v", err)
	}
	if err := d.Store(Config{API: "127.0.0.1:1", Gateway: "127.0.0.1:2", Regions: "local=us-was-1"}); err != nil {
		t.Fatal(err)
	}
	first, err := d.Environment("/mine")
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, v := range first {
		got[v.Name] = v.Value
	}
	for name, want := range map[string]string{
		"BL_API_URL": "http://127.0.0.1:1/v0", "BL_RUN_URL": "http://127.0.0.1:2", "BL_REGION": "local", "BL_DRIVE_REGION": "local",
		"BL_APP_URL": "http://127.0.0.1:1", "BL_WORKSPACE": "default", "BL_DISABLE_H2": "1", "PYTHONPATH": d.join("python") + ":/mine",
	} {
		if got[name] != want {
			t.Errorf("%s is %q, not %q", name, got[name], want)
		}
	}
	// Evaluated before, it says the same again.
	second, err := d.Environment(got["PYTHONPATH"])
	if err != nil {
		t.Fatal(err)
	}
	for i := range first {
		if first[i] != second[i] {
			t.Errorf("%v became %v", first[i], second[i])
		}
	}
	fi, err := os.Stat(d.join("key"))
	if err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("the key: %v %v", fi.Mode(), err)
	}
}

func TestShimsOfTwoClusters(t *testing.T) {
	own := t.TempDir()
	if err := os.WriteFile(own+"/sitecustomize.py", []byte("print('own')"), 0o644); err != nil {
		t.Fatal(err)
	}
	all := own
	for range 2 {
		d := In(cluster.Dir(t.TempDir()))
		if err := d.Store(Config{API: "127.0.0.1:1", Gateway: "127.0.0.1:2", Regions: "local"}); err != nil {
			t.Fatal(err)
		}
		if env, err := d.Environment(all); err != nil || !slices.Contains(env, Variable{"PYTHONPATH", d.join("python") + ":" + own}) {
			t.Errorf("after %s: %v, %v", all, env, err)
		}
		all = d.join("python") + ":" + all
	}
	need.Programs(t, "python3")
	python := exec.Command("python3", "-c", "")
	python.Env = append(os.Environ(), "PYTHONPATH="+all)
	if out, err := python.CombinedOutput(); err != nil || string(out) != "own\n" {
		t.Errorf("with both shims: %q, %v", out, err)
	}
}

func TestErrorsOfEveryForm(t *testing.T) {
	for _, c := range []struct {
		status int
		body   string
		kind   errs.Kind
		text   string
	}{
		{404, `{"error":"there is no drive x","code":404,"message":""}`, errs.NotExist, "there is no drive x"},
		{409, `{"code":"SANDBOX_ALREADY_EXISTS","message":"taken"}`, errs.Exist, "taken"},
		{401, `{"error":{"code":"AUTHENTICATION_REQUIRED","message":"no key"}}`, errs.Refused, "no key"},
		{502, `<html>`, errs.Other, "<html>"},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("X-Blaxel-Authorization") != "Bearer k" {
				t.Error("no key")
			}
			w.WriteHeader(c.status)
			if _, err := w.Write([]byte(c.body)); err != nil {
				t.Error(err)
			}
		}))
		err := (&Client{API: s.URL, Key: "k"}).Call(context.Background(), http.MethodGet, "/x", nil, nil)
		s.Close()
		if errs.KindOf(err) != c.kind || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%d %s: %v", c.status, c.body, err)
		}
	}
}

func TestReleasedLoginLoads(t *testing.T) {
	const of16c3437c = `{"api_url": "https://api.example.org/v0", "workspace": "team", "api_key": "example"}`
	home := Home(t.TempDir())
	if err := os.WriteFile(filepath.Join(string(home), "login.json"), []byte(of16c3437c), 0o600); err != nil {
		t.Fatal(err)
	}
	if c, err := home.Load(); err != nil || c.API != "https://api.example.org/v0" || c.Workspace != "team" || c.Key != "example" {
		t.Errorf("%+v, %v", c, err)
	}
}
