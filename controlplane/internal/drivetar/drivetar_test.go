package drivetar

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

type fixture struct {
	*testing.T
	cfg fuseclient.Config
}

func TestArchives(t *testing.T) {
	network, id := memnet.New(), [16]byte{1}
	cfg := fuseclient.Config{Servers: []string{"meta:1"}, Network: network.Host("client"), Key: trust.New(), Log: slog.New(slog.DiscardHandler)}
	servertest.Serve(t, network.Host("meta"), "meta:1", id, cfg.Key)
	chunktest.Serve(t, network.Host("chunk"), "chunk:1", memstore.New(id), chunkserver.Config{Cluster: id, Key: cfg.Key})
	admin, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	fixture{T: t}.ok(err)
	t.Cleanup(func() { admin.Close() })
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(id[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	fixture{T: t}.ok(admin.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
	for name, test := range map[string]func(fixture){"round-trip": roundTrip, "cut": cutOff, "refusals": refusals, "repositories": repositories} {
		t.Run(name, func(t *testing.T) {
			f := fixture{t, cfg}
			f.cfg.Drive = name
			f.ok(admin.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: name}, new(meta.DriveInfo)))
			test(f)
		})
	}
}

func (f fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// session gives each call a session of its own, as the routes do.
func (f fixture) session() (*pathfs.Tree, func()) {
	client, err := fuseclient.Open(f.Context(), f.cfg)
	f.ok(err)
	tree := pathfs.New(client, pathfs.Options{})
	return tree, func() {
		tree.Release()
		f.ok(client.Close(context.Background()))
	}
}

func (f fixture) upload(target string, archive []byte, force bool) error {
	tree, end := f.session()
	defer end()
	_, err := Extract(f.Context(), tree, target, bytes.NewReader(archive), force)
	return err
}

func (f fixture) download(name string) []byte {
	tree, end := f.session()
	defer end()
	dir, err := tree.Resolve(f.Context(), name)
	f.ok(err)
	var archive bytes.Buffer
	f.ok(Write(f.Context(), tree, dir, &archive))
	return archive.Bytes()
}

type member struct {
	kind       byte
	name, text string // text is the content, or the target of a link
	mode       int64
}

func file(name, text string) member { return member{tar.TypeReg, name, text, 0o640} }

func (f fixture) archive(members ...member) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, m := range members {
		h := &tar.Header{Typeflag: m.kind, Name: m.name, Mode: m.mode, Linkname: m.text, ModTime: time.Unix(1e9, 123456789), Format: tar.FormatPAX}
		if m.kind == tar.TypeReg {
			h.Size, h.Linkname = int64(len(m.text)), ""
		}
		f.ok(w.WriteHeader(h))
		_, err := io.WriteString(w, m.text[:h.Size])
		f.ok(err)
	}
	f.ok(w.Close())
	return out.Bytes()
}

// describe returns a sorted line for each entry but "./". Both names of a hard link are on one line.
func (f fixture) describe(archive []byte) (lines []string) {
	for r := tar.NewReader(bytes.NewReader(archive)); ; {
		h, err := r.Next()
		if err == io.EOF {
			return slices.Sorted(slices.Values(lines))
		}
		f.ok(err)
		content, err := io.ReadAll(r)
		f.ok(err)
		switch {
		case h.Typeflag == tar.TypeLink:
			lines = append(lines, fmt.Sprint(min(h.Name, h.Linkname), " = ", max(h.Name, h.Linkname)))
		case h.Name != "./":
			name := strings.TrimRight(h.Name, "AB") // either name of the hard link may come first
			lines = append(lines, fmt.Sprintf("%q %c %o %d %s %x", name, h.Typeflag, h.Mode, h.ModTime.UnixNano(), h.Linkname, crc32.ChecksumIEEE(content)))
		}
	}
}

func (f fixture) holds(dir string, members ...member) {
	f.Helper()
	if got, want := f.describe(f.download(dir)), f.describe(f.archive(members...)); !slices.Equal(got, want) {
		f.Errorf("%s has %d entries:\n%.2000s\nwant %d:\n%.2000s", dir, len(got), strings.Join(got, "\n"), len(want), strings.Join(want, "\n"))
	}
}

func roundTrip(f fixture) {
	members := []member{
		file("linkedA", "twice"), file("empty", ""), file("large", strings.Repeat("0123456789", 300_000)), file("odd \xff\n"+strings.Repeat("n", 200), "x"),
		{tar.TypeSymlink, "absolute", "/etc", 0o777}, {tar.TypeDir, "nothing/", "", 0o2750}, {tar.TypeDir, "read-only/", "", 0o500},
	}
	for i := range batchEntries + 10 {
		members = append(members, file(fmt.Sprint("read-only/", i, ".txt"), fmt.Sprint(i)))
	}
	members = append(members, member{tar.TypeLink, "linkedB", "linkedA", 0o640})
	for range 2 { // the second upload replaces everything
		f.ok(f.upload("/a/b", f.archive(members...), false))
		f.holds("/a/b", members...)
	}
	f.ok(f.upload("/copy", f.download("/a/b"), false))
	f.holds("/copy", members...)

	f.ok(f.upload("/last", f.archive(file("f", "first"), member{tar.TypeReg, "./f", "second", 0o6755}), false))
	f.holds("/last", member{tar.TypeReg, "f", "second", 0o755})
}

func cutOff(f fixture) {
	old := file("large", "old")
	f.ok(f.upload("/", f.archive(old), false))
	whole := f.archive(file("small", "new"), file("large", strings.Repeat("x", 2*smallFile)))
	for _, size := range []int{0, 100, 1536, 1537, 2048, smallFile, len(whole) - 1024, len(whole) - 512, len(whole) - 1} {
		if err := f.upload("/", whole[:size], false); !errs.Is(err, errs.Invalid) {
			f.Errorf("%d of %d bytes: %v", size, len(whole), err)
		}
	}
	f.holds("/", old)
}

func refusals(f fixture) {
	secret := file("secret", "kept")
	f.ok(f.upload("/outside", f.archive(secret), false))
	up := member{tar.TypeSymlink, "up", "../outside", 0o777}
	for i, c := range []struct {
		want    errs.Kind
		members []member
	}{
		{errs.Invalid, []member{file("../outside/secret", "new")}},
		{errs.NotDir, []member{up, file("up/secret", "new")}},
		{errs.Invalid, []member{{tar.TypeLink, "l", "../outside/secret", 0}}},
		{errs.Invalid, []member{{tar.TypeLink, "l", "/outside/secret", 0}}},
		{errs.NotDir, []member{up, {tar.TypeLink, "l", "up/secret", 0}}},
		{errs.Invalid, []member{{tar.TypeFifo, "pipe", "", 0o600}}},
		{errs.IsDir, []member{file("d/f", ""), file("d", "")}},
		{errs.IsDir, []member{file("d/f", ""), {tar.TypeSymlink, "d", "x", 0o777}}},
	} {
		if err := f.upload(fmt.Sprint("/", i), f.archive(c.members...), false); !errs.Is(err, c.want) {
			f.Errorf("%v: got %v, want %v", c.members, err, c.want)
		}
	}
	if err := f.upload("/", bytes.Repeat([]byte("no tar "), 1000), false); !errs.Is(err, errs.Invalid) {
		f.Error(err)
	}
	f.holds("/outside", secret)
}

func repositories(f fixture) {
	newer, older := file("HEAD", "newer"), f.archive(file(".git/HEAD", "older"))
	f.ok(f.upload("/r", f.archive(file(".git/HEAD", "first"), file("f", ""), file(".git/HEAD", "newer")), false))
	for target, archive := range map[string][]byte{"/r": older, "/": f.archive(file("r/.git/HEAD", "older")), "/r/.git": f.archive(file("HEAD", "older"))} {
		if err := f.upload(target, archive, false); !errs.Is(err, errs.Exist) {
			f.Errorf("%s: %v", target, err)
		}
	}
	f.ok(f.upload("/r", f.archive(file("f", "an edit")), false))
	f.holds("/r/.git", newer)
	f.ok(f.upload("/r", older, true))
	f.holds("/r/.git", file("HEAD", "older"))
}
