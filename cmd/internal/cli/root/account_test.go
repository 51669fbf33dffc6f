package root

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
)

func TestAPIURL(t *testing.T) {
	for text, want := range map[string]string{
		"API.example.org": "https://api.example.org/v0", " http://h:7400/v0/\r\n": "http://h:7400/v0", "HTTP://h/console/#/drives": "http://h/v0",
		"https://h/below": "https://h/below/v0", "http://[::1]:7400": "http://[::1]:7400/v0", "ftp://h": "", "": "", "https://user:key@h": "",
	} {
		if got, err := plane.APIURL(text); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}

// Each installation answers with its name and the key that it got.
func TestChoiceOfAccount(t *testing.T) {
	installation := func(name string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			key := strings.TrimPrefix(r.Header.Get("X-Blaxel-Authorization"), "Bearer ")
			fmt.Fprintf(w, `{"Reply":{"Workspace":"%s-%s"}}`, name, key)
		}))
		t.Cleanup(s.Close)
		return s.URL
	}
	first, second, home := installation("first"), installation("second"), t.TempDir()
	t.Chdir(t.TempDir())
	check := func(env, input, command, want string) {
		t.Helper()
		var out strings.Builder
		a := cli.App{Deps: fakeDeps(), Stdin: strings.NewReader(input), Stdout: &out, Stderr: &out, Env: strings.Fields("HOME=" + home + " " + env)}
		Run(t.Context(), &a, strings.Fields(command))
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s %s: want %q in %s", env, command, want, &out)
		}
	}
	variables := "BL_API_URL=" + second + " BL_API_KEY=variable"
	check("", "", "login "+first, "no API key")
	check("", "key", "login "+strings.TrimPrefix(first, "http://"), "use "+first+" as the URL")
	private := httptest.NewTLSServer(http.NotFoundHandler())
	defer private.Close()
	check("", "key", "login "+private.URL, "SSL_CERT_FILE")
	check(variables, "\ufeffsaved\r\n", "login "+first, "workspace first-saved") // not the key of the other installation
	check("", "", "env", "first-saved")
	check("BL_API_KEY=saved", "", "env", "first-saved")
	check("BL_API_KEY=variable", "", "env", "BL_API_KEY is not the key of your login")
	check("BL_API_URL="+first, "", "env", "first-saved")
	check("BL_API_URL="+second, "", "env", "BL_API_KEY is not")
	check(variables, "", "env", "second-variable")
	check(variables, "", "env --data missing", "no control plane was started")
	check(variables+" AGENTDRIVE_DATA=missing", "", "drive list", "no cluster in")
	check(variables, "", "status", "needs the cluster key")
	if err := os.MkdirAll("data/controlplane", 0o700); err != nil {
		t.Fatal(err)
	}
	check(variables, "", "env", "no control plane was started")
	check("", "", "login", "use the cluster in ./data")
	check("", "", "logout", "logged out")
	check("", "", "login", "not logged in")
}
