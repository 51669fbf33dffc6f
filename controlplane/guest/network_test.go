package guest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"agentdrive/internal/testing/testnet"
)

// portOf returns the port of a test server as text.
func portOf(t *testing.T, server *httptest.Server) string {
	t.Helper()
	_, port, err := net.SplitHostPort(server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return port
}

func TestPortProxy(t *testing.T) {
	s := newSandbox(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") == "websocket" {
			echoUpgraded(t, w)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		w.WriteHeader(http.StatusTeapot)
		fmt.Fprintf(w, "%s %s %s %s %s", r.Method, r.RequestURI, r.Host, r.Header.Get("X-Forwarded-Proto"), body)
	}))
	defer server.Close()
	port := portOf(t, server)

	status, text := s.do("POST", "/port/"+port+"/a%2Fb//c?q=1&r", "body", "X-Forwarded-Proto", "https")
	if want := "POST /a%2Fb//c?q=1&r localhost:" + port + " https body"; status != http.StatusTeapot || text != want {
		t.Errorf("got %d %s, want %s", status, text, want)
	}
	if _, text := s.do("OPTIONS", "/port/"+port, ""); !strings.HasPrefix(text, "OPTIONS / ") {
		t.Errorf("got %s", text)
	}

	_, free, _ := strings.Cut(testnet.ReserveAddress(t), ":")
	s.run([]step{
		{"GET", "/port/8080/health", "", 200, `"status":"ok"`},
		{"GET", "/port/443/port/8080/health", "", 200, `"status":"ok"`},
		{"GET", "/port/80/", "", 400, "reserved"},
		{"GET", "/port/x/", "", 400, "not a port"},
		{"GET", "/port/70000/", "", 400, "not a port"},
		{"GET", "/port/" + free + "/", "", 502, "no server is listening on port " + free},
	})

	conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "GET /port/%s/ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", port)
	in := bufio.NewReader(conn)
	answer, err := http.ReadResponse(in, nil)
	if err != nil || answer.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("%v, %v", answer, err)
	}
	fmt.Fprintln(conn, "ping")
	if line, err := in.ReadString('\n'); err != nil || line != "ping\n" {
		t.Errorf("got %q, %v", line, err)
	}
}

// echoUpgraded answers an upgrade and sends back one line.
func echoUpgraded(t *testing.T, w http.ResponseWriter) {
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		t.Error(err)
		return
	}
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	line, err := rw.ReadString('\n')
	if err != nil {
		t.Error(err)
	}
	fmt.Fprint(conn, line)
}

func TestOpenPorts(t *testing.T) {
	s := newSandbox(t)
	server := httptest.NewServer(nil)
	defer server.Close()
	port := portOf(t, server)
	pid := fmt.Sprint(os.Getpid())
	s.run([]step{
		{"GET", "/network/process/" + pid + "/ports", "", 200, `"localPort":` + port},
		{"GET", "/network/process/x/ports", "", 400, "process ID"},
		{"GET", "/network/process/1073741824/ports", "", 422, "1073741824"},
		{"POST", "/network/process/" + pid + "/monitor", `{"callback":"file:///x"}`, 400, "callback"},
		{"DELETE", "/network/process/" + pid + "/monitor", "", 200, "stopped"},
	})
}

func TestPortMonitor(t *testing.T) {
	s := newSandbox(t)
	type call struct{ Pid, Port int }
	calls := make(chan call, 100)
	callback := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var c call
		if err := json.NewDecoder(r.Body).Decode(&c); err != nil {
			t.Error(err)
		}
		calls <- c
	}))
	defer callback.Close()
	pid := os.Getpid()
	s.run([]step{{"POST", fmt.Sprintf("/network/process/%d/monitor", pid), `{"callback":"` + callback.URL + `"}`, 200, "started"}})
	server := httptest.NewServer(nil)
	defer server.Close()
	for c := range calls {
		if c.Pid != pid {
			t.Fatalf("got %+v", c)
		}
		if fmt.Sprint(c.Port) == portOf(t, server) {
			return
		}
	}
}

func TestWaitForPorts(t *testing.T) {
	s := newSandbox(t)
	server := httptest.NewServer(nil)
	defer server.Close()
	s.exec(`{"command":"true","waitForPorts":[` + portOf(t, server) + `]}`)
	_, free, _ := strings.Cut(testnet.ReserveAddress(t), ":")
	s.run([]step{
		{"POST", "/process", `{"command":"echo why; exit 3","waitForPorts":[` + free + `]}`, 422, "why"},
	})
}
