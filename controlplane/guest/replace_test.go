package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// uploadRoutes write "new" to the file "script".
var uploadRoutes = map[string]func(s *sandbox, permissions string){
	"JSON": func(s *sandbox, permissions string) {
		s.run([]step{{"PUT", "/filesystem/script", `{"content":"new","permissions":"` + permissions + `"}`, 200, ""}})
	},
	"form": func(s *sandbox, permissions string) {
		body, kind := form(s.t, "new", "permissions", permissions)
		if status, text := s.do("PUT", "/filesystem/script", body, "Content-Type", kind); status != 200 {
			s.t.Fatalf("%d %s", status, text)
		}
	},
	"parts": func(s *sandbox, permissions string) {
		var u startedUpload
		s.ask("POST", "/filesystem-multipart/initiate/script", `{"permissions":"`+permissions+`"}`, &u)
		body, kind := form(s.t, "new")
		if status, text := s.do("PUT", "/filesystem-multipart/"+u.ID+"/part?partNumber=1", body, "Content-Type", kind); status != 200 {
			s.t.Fatalf("%d %s", status, text)
		}
		s.run([]step{{"POST", "/filesystem-multipart/" + u.ID + "/complete", `{"parts":[{"partNumber":1}]}`, 200, ""}})
	},
}

// attributes describes what an upload must keep, except the mode.
func attributes(t *testing.T, path string) (string, fs.FileMode) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	stat, note := info.Sys().(*syscall.Stat_t), make([]byte, 4)
	_, err = unix.Getxattr(path, "user.note", note)
	return fmt.Sprintf("owner %d:%d, %d links, note %q (%v)", stat.Uid, stat.Gid, stat.Nlink, note, err), info.Mode()
}

func TestUploadChangesOnlyContent(t *testing.T) {
	for route, upload := range uploadRoutes {
		for permissions, wantMode := range map[string]fs.FileMode{"": 0o750, "0644": 0o750, "0600": 0o600} {
			for _, linked := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s,%s,linked=%v", route, permissions, linked), func(t *testing.T) {
					s := newSandbox(t)
					s.file("script", "the old content")
					path := filepath.Join(s.dir, "script")
					err := os.Chmod(path, 0o750)
					if linked {
						err = errors.Join(err, os.Link(path, path+".link"))
					}
					if err != nil {
						t.Fatal(err)
					}
					// Both depend on the host. Whatever succeeds must be kept.
					_ = os.Chown(path, 1234, 5678)
					_ = unix.Setxattr(path, "user.note", []byte("kept"), 0)
					want, _ := attributes(t, path)
					upload(s, permissions)
					if got, mode := attributes(t, path); got != want || mode != wantMode || s.content("script") != "new" {
						t.Errorf("got %q with %v, %s; want %v, %s", s.content("script"), mode, got, wantMode, want)
					}
				})
			}
		}
	}
}
