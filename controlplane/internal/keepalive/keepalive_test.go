package keepalive

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/internal/remote"
)

const pause = Interval + time.Second

// slowly pauses before the status and after each part.
func slowly(status int, contentType string, parts ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		time.Sleep(pause)
		w.WriteHeader(status)
		for _, part := range parts {
			io.WriteString(w, part)
			time.Sleep(pause)
		}
	})
}

func TestSilenceIsFilledOnlyWhereClientsIgnoreIt(t *testing.T) {
	const lateHead = `{"Status":422,"Header":{"Content-Type":["a/b"],"Mark":["1"],"X-Accel-Buffering":["no"]}}`
	for name, c := range map[string]struct {
		handler http.Handler
		header  string
		upload  int
		status  int
		body    string
	}{
		"public client": {slowly(422, "a/b", "x"), "", 2, 422, "x"},
		"late status":   {slowly(422, "a/b", "x"), remote.LateHeader, 2, 200, "\n" + lateHead + "\nx"},
		"unread upload": {slowly(422, "a/b", "x"), remote.LateHeader, smallBody + 1, 422, "x"},
		"JSON":          {JSON(slowly(200, jsonType, `"a`, `b"`)), "", 2, 200, "\n\"ab\""},
		"events":        {slowly(200, eventStream, "", "da", "ta: 1\n", "\n"), "", 0, 200, "data: 1\n\n" + eventComment},
		"no event yet":  {slowly(200, eventStream, ""), "Mcp-Protocol-Version", 0, 200, eventComment},
		"mislabeled":    {slowly(200, eventStream, "Note: a\n\n"), "", 0, 200, "Note: a\n\n"},
		"a file":        {slowly(200, "text/plain", "data: 1\n\n"), "", 0, 200, "data: 1\n\n"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", bytes.NewReader(make([]byte, c.upload)))
			r.Header.Set(c.header, "1")
			Handler("Mark", c.handler).ServeHTTP(w, r)
			time.Sleep(pause)
			if h := w.Result().Header; w.Code != c.status || w.Body.String() != c.body || h.Get("X-Accel-Buffering") != "no" {
				t.Errorf("%s: %d %v %q", name, w.Code, h, w.Body)
			}
		})
	}
}

func TestLateFailureNeverLooksLikeSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := httptest.NewRecorder()
		defer func() {
			if p := recover(); p != http.ErrAbortHandler || w.Body.String() != "\n" {
				t.Errorf("%v after %q", p, w.Body)
			}
		}()
		JSON(slowly(500, jsonType, "{}")).ServeHTTP(w, httptest.NewRequest("POST", "/", nil))
	})
}

func TestPongsGoBetweenFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		frames := []string{"\x82\x00", "\x82\x01a", "\x82\x7e\x01\x00" + strings.Repeat("b", 256), "\x82\x7f\x00\x00\x00\x00\x00\x01\x00\x00" + strings.Repeat("c", 1<<16)}
		server, client := net.Pipe()
		go func() {
			s := newSocket(server)
			defer s.Close()
			for _, frame := range frames {
				for part := range slices.Chunk([]byte(frame), 3) {
					s.Write(part)
					time.Sleep(pause)
				}
			}
		}()
		if got, _ := io.ReadAll(client); string(got) != strings.Join(frames, pong)+pong {
			t.Errorf("%.400q", got)
		}
	})
}
