package gitrepo

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
	"agentdrive/internal/testing/need"
)

// localFS is a directory of this host. It counts the working files that are opened.
type localFS struct {
	root   string
	opened atomic.Int64
}

func (l *localFS) stat(name string) (Entry, error) {
	info, err := os.Lstat(filepath.Join(l.root, name))
	if err != nil {
		return Entry{}, errs.E("", errs.NotExist, "", err)
	}
	st := info.Sys().(*syscall.Stat_t)
	target, _ := os.Readlink(filepath.Join(l.root, name))
	return Entry{info.Name(), target, uint32(st.Mode), st.Ino, uint64(st.Size), info.ModTime().UnixNano(), sys.ChangeTime(st)}, nil
}

func (l *localFS) List(_ context.Context, dir string) (own Entry, entries []Entry, err error) {
	if own, err = l.stat(dir); err != nil {
		return own, nil, err
	} else if !own.isDir() {
		return own, nil, errs.E("", errs.NotDir, "", nil)
	}
	names, err := os.ReadDir(filepath.Join(l.root, dir))
	for _, name := range names {
		e, _ := l.stat(filepath.Join(dir, name.Name()))
		entries = append(entries, e)
	}
	return own, entries, err
}

func (l *localFS) Open(_ context.Context, name string) (File, error) {
	e, err := l.stat(name)
	if err != nil || e.Mode&typeMask != typeRegular {
		return nil, errs.E("", errs.NotExist, "", err)
	}
	if !strings.Contains(name, "/.git") {
		l.opened.Add(1)
	}
	data, err := os.ReadFile(filepath.Join(l.root, name))
	return memoryFile{e, data}, err
}

type memoryFile struct {
	entry Entry
	data  []byte
}

func (f memoryFile) Stat() Entry { return f.entry }
func (f memoryFile) Close()      {}

func (f memoryFile) Section(_ context.Context, off, length uint64) io.ReadCloser {
	return io.NopCloser(bytes.NewReader(f.data[off : off+length]))
}

// fixture has the repository "home", and its copy "fork".
type fixture struct {
	*testing.T
	fs *localFS
}

func newFixture(t *testing.T, atHome string) fixture {
	need.Programs(t, "git")
	f := fixture{t, &localFS{root: t.TempDir()}}
	f.sh(".", `git init -qb main home; cd home; mkdir -p d/e; echo a >a; echo b >d/b; echo c >d/e/c; echo '*.log' >.gitignore; commit first
		`+atHome+`
		cp -a ../home ../fork`)
	return f
}

func (f fixture) try(dir, script string, input io.Reader) (string, error) {
	cmd := exec.Command("sh", "-ec", `commit() { git add -A; git commit -qm "$1" --allow-empty; }; `+script)
	cmd.Dir, cmd.Stdin = filepath.Join(f.fs.root, dir), input
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + f.fs.root, "GIT_CONFIG_NOSYSTEM=1", "GIT_ALLOW_PROTOCOL=file",
		"GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@example.com",
	}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (f fixture) sh(dir, script string) string {
	f.Helper()
	out, err := f.try(dir, script, nil)
	if err != nil {
		f.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// export exports the fork to home.
func (f fixture) export() (Summary, error) {
	have := strings.Fields(f.sh("home", "git rev-list --all --max-count=3"))
	x, err := NewExport(f.Context(), f.fs, Request{Dir: "/fork", Have: have})
	if err != nil {
		return Summary{}, err
	}
	defer x.Close()
	var pack bytes.Buffer
	if err := x.WritePack(f.Context(), &pack); err != nil {
		return x.Summary, err
	}
	if out, err := f.try("home", "git index-pack --stdin --strict", &pack); err != nil {
		return x.Summary, errs.E("", errs.Refused, out, err)
	}
	return x.Summary, nil
}
