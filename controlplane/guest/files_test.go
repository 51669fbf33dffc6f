package guest

import (
	"bytes"
	"fmt"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"unicode/utf8"

	"agentdrive/controlplane/node"
	"agentdrive/internal/pathprobe"
	"agentdrive/internal/testing/need"
)

func TestFiles(t *testing.T) {
	s := newSandbox(t)
	s.file("dir/old.txt", "old")
	if err := syscall.Mkfifo(filepath.Join(s.dir, "fifo"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.run([]step{
		{"PUT", "/filesystem/{E}%2Fa%20b%2Fnew.txt", `{"content":"héllo <&> \u2028\n"}`, 200, `"path":"{D}/a b/new.txt"`},
		{"GET", "/filesystem/{D}/a%20b/new.txt", "", 200, `"content":"héllo <&> \u2028\n"`},
		{"GET", "/filesystem/a%20b/new.txt", "", 200, `"name":"new.txt","permissions":"644","size":15`},
		{"GET", "/filesystem/a%20b", "", 200, `"files":[{"path":"{D}/a b/new.txt"`},
		{"GET", "/filesystem/", "", 200, `"subdirectories":[{"path":"{D}/a b","name":"a b"},{"path":"{D}/dir","name":"dir"}]`},
		{"GET", "//filesystem/dir/old.txt", "", 200, `"content":"old"`},
		{"HEAD", "/filesystem/dir/old.txt", "", 200, ""},
		{"HEAD", "/filesystem/none", "", 404, ""},
		{"GET", "/filesystem/none", "", 404, "none"},
		{"GET", "/filesystem/fifo", "", 422, "not a regular file"},
		{"GET", "/filesystem/x%00y", "", 400, "encoding"},
		{"PUT", "/filesystem/script", `{"content":"x","permissions":"0755"}`, 200, ""},
		{"GET", "/filesystem/script", "", 200, `"permissions":"755"`},
		{"PUT", "/filesystem/script", `{"content":"x","permissions":"rwx"}`, 400, "octal"},
		{"PUT", "/filesystem/script", `{"content":`, 400, "JSON"},
		{"PUT", "/filesystem/deep/er", `{"isDirectory":true}`, 200, `"Directory created`},
		{"PUT", "/filesystem/deep", `{"content":"x"}`, 422, "not a regular file"},
		{"PUT", "/filesystem/script/x", `{"content":"x"}`, 422, "not a directory"},
		{"PUT", "/filesystem/" + strings.Repeat("x", 256), `{"content":"x"}`, 422, "too long"},
		{"DELETE", "/filesystem/deep", "", 422, "not empty"},
		{"DELETE", "/filesystem/deep?recursive=true", "", 200, `"Directory deleted`},
		{"DELETE", "/filesystem/deep?recursive=true", "", 404, "deep"},
		{"DELETE", "/filesystem/script", "", 200, `"File deleted`},
		{"DELETE", "/filesystem//?recursive=true", "", 400, "root"},
		{"POST", "/filesystem/x", "", 405, "POST"},
		{"GET", "/nothing", "", 404, "/nothing"},
		{"GET", "/", "", 200, "message"},
		{"OPTIONS", "/filesystem/x", "", 204, ""},
	})
}

func TestTree(t *testing.T) {
	s := newSandbox(t)
	s.run([]step{
		{"PUT", "/filesystem/tree/{D}/app", `{"files":{"src/a.js":"A","b.md":"B"}}`, 200, `"files":[{"path":"{D}/app/b.md"`},
		{"GET", "/filesystem/tree/app", "", 200, `"subdirectories":[{"path":"{D}/app/src","name":"src"}]`},
		{
			"GET", "/filesystem/tree/app?recursive=true&content=true&patterns=*.js", "", 200,
			`"content":"A"}],"subdirectories":[{"path":"{D}/app/src","name":"src"}],"recursive":true`,
		},
		{"GET", "/filesystem/tree/app?recursive=true&maxFiles=1", "", 422, "maxFiles"},
		{"GET", "/filesystem/tree/app?recursive=true&content=true&maxBytes=1", "", 422, "maxBytes"},
		{"GET", "/filesystem/tree/app?recursive=true&maxFiles=many", "", 400, "maxFiles"},
		{"GET", "/filesystem/tree/app/b.md", "", 400, "not a directory"},
		{"GET", "/filesystem/tree/none", "", 404, "none"},
		{"PUT", "/filesystem/tree/app", `{"files":{"../../out":"x"}}`, 400, "outside"},
		{"POST", "/filesystem-copy", `{"source":"app","destination":"{D}/copy","noOverwrite":true}`, 200, `"path":"{D}/copy"`},
		{"GET", "/filesystem/copy/src/a.js", "", 200, `"content":"A"`},
		{"POST", "/filesystem-copy", `{"source":"app/b.md","destination":"copy/b.md","noOverwrite":true}`, 409, `"code":"FILE_ALREADY_EXISTS"`},
		{"POST", "/filesystem-copy", `{"source":"app/b.md","destination":"copy/src","noOverwrite":true}`, 200, `copy/src/b.md`},
		{"POST", "/filesystem-copy", `{"source":"app","destination":"app/again","noOverwrite":true}`, 400, "itself"},
		{"POST", "/filesystem-copy", `{"source":"none","destination":"x","noOverwrite":true}`, 404, "none"},
		{"POST", "/filesystem-copy", `{"source":"app","destination":"x"}`, 400, "cp -r"},
		{"DELETE", "/filesystem/tree/app", "", 422, "not empty"},
		{"DELETE", "/filesystem/tree/app?recursive=true", "", 200, "deleted"},
	})
}

// form returns a form with a file, and its content type.
func form(t *testing.T, content string, fields ...string) (body, kind string) {
	t.Helper()
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	part, err := w.CreateFormFile("file", "x.bin")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := part.Write([]byte(content)); err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(fields); i += 2 {
		if err := w.WriteField(fields[i], fields[i+1]); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String(), w.FormDataContentType()
}

func TestBinary(t *testing.T) {
	s := newSandbox(t)
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	body, kind := form(t, string(all), "permissions", "0600", "path", "/ignored")
	if status, text := s.do("PUT", "/filesystem/{D}/x/all.bin", body, "Content-Type", kind); status != 200 {
		t.Fatalf("%d %s", status, text)
	}
	for _, how := range [][]string{{"", "Accept", "application/octet-stream"}, {"?download=true"}, {"", "Accept", "image/png"}} {
		answer := s.request("GET", "/filesystem/x/all.bin"+how[0], "", how[1:]...)
		var got bytes.Buffer
		if _, err := got.ReadFrom(answer.Body); err != nil || !bytes.Equal(got.Bytes(), all) {
			t.Errorf("%q: got %d bytes, %v", how, got.Len(), err)
		}
	}
	if st, err := os.Stat(filepath.Join(s.dir, "x/all.bin")); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", st.Mode(), err)
	}
	// As text, what is no character is replaced, wherever it is cut.
	if status, text := s.do("GET", "/filesystem/x/all.bin", ""); status != 200 || !utf8.ValidString(text) || strings.Count(text, "\ufffd") != 128 {
		t.Errorf("%d %s", status, text)
	}
	body, kind = form(t, "", "permissions", "none")
	if status, text := s.do("PUT", "/filesystem/x/y", body, "Content-Type", kind); status != 400 {
		t.Errorf("%d %s", status, text)
	}
}

func TestLargeText(t *testing.T) {
	s := newSandbox(t)
	want := strings.Repeat("añb€c😀", 100_000) // characters of all lengths cross every boundary
	s.file("large.txt", want)
	var got struct{ Content string }
	s.ask("GET", "/filesystem/large.txt", "", &got)
	if got.Content != want {
		t.Errorf("got %d bytes, want %d", len(got.Content), len(want))
	}
}

func TestMultipartUpload(t *testing.T) {
	s := newSandbox(t)
	s.file("real/target", "before")
	if err := os.Symlink("real/target", filepath.Join(s.dir, "link")); err != nil {
		t.Fatal(err)
	}
	var u struct {
		ID   string `json:"uploadId"`
		Path string
	}
	s.ask("POST", "/filesystem-multipart/initiate/link", `{"permissions":"0640"}`, &u)
	id := "/filesystem-multipart/" + u.ID
	var parts []string
	for _, n := range []int{3, 1, 2} {
		body, kind := form(t, strings.Repeat(fmt.Sprint(n), 1000))
		status, text := s.do("PUT", fmt.Sprintf("%s/part?partNumber=%d", id, n), body, "Content-Type", kind)
		if status != 200 || !strings.Contains(text, `"size":1000`) {
			t.Fatalf("part %d: %d %s", n, status, text)
		}
		parts = append(parts, text)
	}
	if _, err := os.Stat(filepath.Join(s.dir, "real", ".agentdrive-tmp-"+u.ID)); err != nil {
		t.Errorf("merges would take the parts: %v", err)
	}
	all := strings.Join(parts, ",")
	s.run([]step{
		{"GET", "/filesystem-multipart", "", 200, u.ID},
		{"GET", id + "/parts", "", 200, `{"partNumber":1,`},
		{"PUT", id + "/part?partNumber=0", "", 400, "partNumber"},
		{"PUT", id + "/part?partNumber=4", "x", 400, "form-data"},
		{"POST", id + "/complete", `{"parts":[]}`, 400, "at least one"},
		{"POST", id + "/complete", `{"parts":[{"partNumber":9}]}`, 400, "part 9"},
		{"POST", id + "/complete", `{"parts":[{"partNumber":1,"etag":"wrong"}]}`, 400, "part 1"},
		{"POST", id + "/complete", `{"parts":[{"partNumber":1},{"partNumber":1}]}`, 400, "duplicate"},
		{"POST", id + "/complete", `{"parts":[` + all + `]}`, 200, `"path":"{D}/real/target"`},
		{"POST", id + "/complete", `{"parts":[` + all + `]}`, 404, "upload"},
		{"GET", "/filesystem-multipart", "", 200, `{"uploads":[]}`},
	})
	want := strings.Repeat("1", 1000) + strings.Repeat("2", 1000) + strings.Repeat("3", 1000)
	if got := s.content("link"); got != want {
		t.Errorf("got %d bytes: %.50s", len(got), got)
	}

	s.ask("POST", "/filesystem-multipart/initiate/{E}%2Fnew%2Ffile", "", &u)
	s.run([]step{
		{"DELETE", "/filesystem-multipart/" + u.ID + "/abort", "", 200, "aborted"},
		{"DELETE", "/filesystem-multipart/" + u.ID + "/abort", "", 404, "upload"},
		{"POST", "/filesystem-multipart/initiate/real", "", 422, "not a regular file"},
	})
	for _, dir := range []string{"real", "new"} {
		left, err := filepath.Glob(filepath.Join(s.dir, dir, ".*"))
		if err != nil || len(left) > 0 {
			t.Errorf("left behind: %q, %v", left, err)
		}
	}
}

func TestResolve(t *testing.T) {
	for _, tt := range []struct{ escaped, want string }{
		{"", "/work"},
		{"x/y", "/work/x/y"},
		{"/abs/x", "/abs/x"},
		{"a%2Fb", "/a/b"},
		{"%2Fa%2fb%20c", "/a/b c"},
		{"~", "/home/me"},
		{"~/x", "/home/me/x"},
		{"~%2Fx", "/home/me/x"},
		{"~x", "/work/~x"},
		{"/a/../b//c/", "/b/c"},
		{"../x", "/x"},
		{"100%25", "/work/100%"},
	} {
		if got, err := resolve(tt.escaped, "/work", "/home/me"); err != nil || got != tt.want {
			t.Errorf("%q: got %q, %v, want %q", tt.escaped, got, err, tt.want)
		}
	}
}

func FuzzResolve(f *testing.F) {
	for _, s := range []string{"", "a%2Fb", "//x", "~/%00", "%zz", "..%2f..", "a%252Fb"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, escaped string) {
		got, err := resolve(escaped, "/work", "/home/me")
		if err != nil {
			return
		}
		if !filepath.IsAbs(got) || filepath.Clean(got) != got || strings.Contains(got, "\x00") {
			t.Errorf("%q became %q", escaped, got)
		}
	})
}

// FuzzRoutes: whatever the path, the answer is one of the protocol and nothing
// redirects.
func FuzzRoutes(f *testing.F) {
	for _, s := range []string{"/", "//", "/process/a%2Fb/logs", "/port/8080/port/443//health", "/port/", "/port/80/", "/filesystem-multipart//part"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, path string) {
		if port, rest, err := splitPort(path); err == nil && port != "" && !strings.HasPrefix(rest, "/") {
			t.Errorf("%q: port %q, rest %q", path, port, rest)
		}
		for _, r := range (&Handler{}).table() {
			if id, _, ok := match(r.pattern, path); ok && strings.Contains(id, "/") {
				t.Errorf("%q: %s takes %q", path, r.pattern, id)
			}
		}
	})
}

func TestAbsentRoutesSaySo(t *testing.T) {
	s := newSandbox(t)
	var steps []step
	for _, p := range []string{"/drives/mount", "/terminal", "/archive/status"} {
		steps = append(steps, step{http.MethodGet, p, "", 501, "not implemented: "})
	}
	s.run(append(steps, step{"PUT", "/network/tunnel/config", "{}", 501, "tunnels"}))
}

// The host learns who owns drives where a mount does not say.
func TestDriveOwner(t *testing.T) {
	for _, c := range []struct{ user, uid, gid, want string }{
		{"", "", "", "- -"},
		{"54321:54322", "", "", "54321 54322"},
		{"54321:54322", "7", "", "7 54322"},
		{"", "", "0", "- 0"},
		{"", "root", "", "error"},
		{"", "", "2147483648", "error"},
	} {
		t.Setenv(userVariable, c.user)
		t.Setenv(driveUIDVariable, c.uid)
		t.Setenv(driveGIDVariable, c.gid)
		got := "error"
		if h, err := NewHandler(Config{Dir: t.TempDir()}); err == nil {
			h.Close(t.Context())
			server := httptest.NewServer(h)
			var told node.Health
			(&sandbox{t, server.URL, ""}).ask("GET", "/health", "", &told)
			server.Close()
			got = text(told.DriveUID) + " " + text(told.DriveGID)
		}
		if got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func text(id *uint32) string {
	if id == nil {
		return "-"
	}
	return strconv.Itoa(int(*id))
}

// What the API makes belongs to the user who runs its processes; what there was does
// not change hands.
func TestOwner(t *testing.T) {
	need.Users(t)
	t.Setenv(userVariable, "54321:54322")
	s := newSandbox(t)
	s.file("old", "root's")
	if err := os.Chmod(s.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	s.run([]step{
		{"PUT", "/filesystem/new/dir/f", `{"content":"x"}`, 200, ""},
		{"PUT", "/filesystem/made", `{"isDirectory":true}`, 200, ""},
		{"PUT", "/filesystem/tree/tree", `{"files":{"a/b":"x"}}`, 200, ""},
		{"PUT", "/filesystem/old", `{"content":"x"}`, 200, ""},
	})
	for name, want := range map[string]uint32{
		"new": 54321, "new/dir": 54321, "new/dir/f": 54321, "made": 54321, "tree/a": 54321, "tree/a/b": 54321, "old": 0, ".": 0,
	} {
		st, err := os.Stat(filepath.Join(s.dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if got := st.Sys().(*syscall.Stat_t).Uid; got != want {
			t.Errorf("%s belongs to %d, not %d", name, got, want)
		}
	}
}

func TestUnknownOptionsAreRejected(t *testing.T) {
	s := newSandbox(t)
	s.file("f", "kept")
	for _, r := range [][3]string{
		{"PUT", "/filesystem/f", `{"contents":"x"}`},
		{"PUT", "/filesystem/f?append=true", `{"content":"x"}`},
		{"POST", "/process", `{"command":"rm f","working_dir":"/tmp"}`},
	} {
		if status, text := s.do(r[0], r[1], r[2]); status != 400 || !strings.Contains(text, "unknown") || s.content("f") != "kept" {
			t.Errorf("%v: %d %s", r, status, text)
		}
	}
}

func TestAmbiguousPathsBehindAProxy(t *testing.T) {
	s := newSandbox(t)
	for _, c := range []struct {
		proxy  pathprobe.Result
		path   string
		status int
	}{
		{pathprobe.Rewritten, "/filesystem{D}/a", 400},
		{pathprobe.Rewritten, "/filesystem/new-name/a", 400},
		{pathprobe.Rewritten, "/filesystem/{E}%2Fa", 200},
		{pathprobe.Unchecked, "/filesystem{D}/a", 400},
		{pathprobe.Unchecked, "/filesystem/{D}/a", 200},
		{pathprobe.Unchecked, "/filesystem/new-name/a", 200},
		{"", "/filesystem{D}/a", 200},
	} {
		if status, text := s.do("PUT", c.path, `{"content":"text"}`, pathprobe.Header, string(c.proxy)); status != c.status {
			t.Errorf("%s behind a proxy that is %q: %d %s", c.path, c.proxy, status, text)
		}
	}
}
