package transfer

import (
	"context"
	"encoding/hex"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// fixture is an empty drive and an empty working directory. The tests with the commands
// and a mount are in bench/tests/e2e/cp_test.go.
type fixture struct {
	*testing.T
	drive, other Drive // two sessions
	cfg          fuseclient.Config
	admin        *metaclient.Client
}

func TestDrive(t *testing.T) {
	network, id := memnet.New(), [16]byte{1}
	cfg := fuseclient.Config{Servers: []string{"meta:1"}, Network: network.Host("client"), Key: trust.New()}
	cfg.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	servertest.Serve(t, network.Host("meta"), "meta:1", id, cfg.Key)
	chunktest.Serve(t, network.Host("chunk"), "chunk:1", memstore.New(id), chunkserver.Config{Cluster: id, Key: cfg.Key})
	admin, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { admin.Close() })
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(id[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	if err := admin.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)); err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]func(*fixture){
		"times": equalTimes, "checksum": checksum, "growth": growth, "sources": severalSources, "mirror": mirror,
		"limits": deleteLimits, "owners": owners, "streams": streams, "removal": removal, "moves": moves, "acls": acls,
		"sharing": sharingAChangingFile, "within": withinDrive, "forks": betweenForks, "special": specialFiles, "similar": similarNamesInDownloads,
		"resumed-upload": resumedUpload, "resumed-tree": resumedTree, "resumed-download": resumedDownload, "rivals": rivalUploads, "repeated": repeatedCopies,
		"versions": uploadsInVersions, "rollback": rollbackDuringUpload, "killed": killedUploads,
		"gitignore": gitignore, "gitignore-delete": gitignoreWithDelete, "links": followedLinks, "mac": macWarnings, "mapped": mappedWrites,
		"data-directories": dataDirectories, "replacement-cost": replacementCost, "replacement-forks": forksDuringReplacement,
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			f := &fixture{T: t, cfg: cfg, admin: admin}
			f.ok(admin.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: name}, new(meta.DriveInfo)))
			f.cfg.Drive = name
			f.drive, f.other = f.open(), f.open()
			test(f)
		})
	}
}

func (f *fixture) open() Drive {
	client, err := fuseclient.Open(f.Context(), f.cfg)
	f.ok(err)
	d := Drive{Client: client, Subtree: "/"}
	f.Cleanup(func() {
		expired := d.sessionChanged()
		err := client.Close(context.Background())
		if !expired {
			f.ok(err)
		}
	})
	return d
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) fails(err error, kind errs.Kind) {
	f.Helper()
	if !errs.Is(err, kind) {
		f.Errorf("got %v, want an error of kind %v", err, kind)
	}
}

func (f *fixture) equal(got, want string) {
	f.Helper()
	if got != want {
		f.Errorf("got %.300q, want %.300q", got, want)
	}
}

// write creates local files from words like FILE=CONTENT, LINK>TARGET and DIR/.
func (f *fixture) write(words string) {
	f.Helper()
	for word := range strings.FieldsSeq(words) {
		name, text, isFile := strings.Cut(word, "=")
		name, target, isLink := strings.Cut(name, ">")
		f.ok(os.MkdirAll(filepath.Dir(name), 0o755))
		if isFile {
			f.ok(os.WriteFile(name, []byte(text), 0o644))
		} else if isLink {
			f.ok(os.Symlink(target, name))
		}
	}
}

// local describes a tree in the words of write. Only empty directories have one.
func (f *fixture) local(dir string) string {
	var words []string
	f.ok(filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, dir+"/")
		if target, err := os.Readlink(path); err == nil {
			words = append(words, name+">"+target)
		} else if text, err := os.ReadFile(path); err == nil {
			words = append(words, name+"="+string(text))
		} else if entries, _ := os.ReadDir(path); len(entries) == 0 && path != dir {
			words = append(words, name+"/")
		}
		return err
	}))
	return strings.Join(words, " ")
}

// remote is local for the drive, as the other session sees it.
func (f *fixture) remote(dir string) string {
	f.Helper()
	out := f.TempDir()
	_, err := f.copy(&Job{From: f.other, To: Local{}, DataDirs: true}, dir+" "+out)
	f.ok(err)
	return f.local(out)
}

// record collects the changes and failures of r, in sorted order.
func record(r *Reporter) func() string {
	var lines []string
	r.OnChange = func(c Change) { lines = append(lines, fmt.Sprint(c.Action, " ", c.Path)) }
	r.OnError = func(path string, _ error) { lines = append(lines, "failed "+path) }
	return func() string { return strings.Join(slices.Sorted(slices.Values(lines)), ", ") }
}

// copy runs j recursively. Unless it has sides, a destination that starts with a slash is
// on the drive, and otherwise the sources are.
func (f *fixture) copy(j *Job, args string) (string, error) {
	paths := strings.Fields(args)
	j.Sources, j.Dst, j.Recursive = paths[:len(paths)-1], paths[len(paths)-1], true
	if j.From == nil {
		j.From, j.To = f.drive, Local{}
		if j.Dst[0] == '/' {
			j.From, j.To = j.To, j.From
		}
	}
	changes := record(&j.Reporter)
	err := j.Run(f.Context())
	return changes(), err
}

func (f *fixture) cp(j *Job, args string) string {
	f.Helper()
	changes, err := f.copy(j, args)
	f.ok(err)
	return changes
}

// fill creates files in the drive's root.
func (f *fixture) fill(words string) {
	f.Helper()
	f.write("fill/" + strings.ReplaceAll(words, " ", " fill/"))
	f.cp(&Job{}, "fill /")
	f.ok(os.RemoveAll("fill"))
}

func (f *fixture) patterns(texts ...string) Patterns {
	p, err := ParsePatterns(texts)
	f.ok(err)
	return p
}
