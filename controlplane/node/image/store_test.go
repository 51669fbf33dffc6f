package image

import (
	"archive/tar"
	"bytes"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/erofs/go-erofs"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"agentdrive/internal/errs"
)

func TestCanonical(t *testing.T) {
	for ref, want := range map[string]string{
		"blaxel/base-image": "blaxel/base-image:latest", "blaxel/base-image:v1": "blaxel/base-image:v1",
		"sandbox/my-app:abc123": "sandbox/my-app:abc123", "": "", "Upper": "", "../up": "", "a:b:c": "", "a/": "", "a b": "",
	} {
		got, err := Canonical(ref)
		if got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", ref, got, err, want)
		}
	}
}

// layer is an archive of entries.
func layer(t *testing.T, entries ...tar.Header) v1.Layer {
	t.Helper()
	var text bytes.Buffer
	w := tar.NewWriter(&text)
	for _, h := range entries {
		content := []byte(nil)
		if h.Typeflag == tar.TypeReg {
			content = []byte("content of " + h.Name)
			h.Size = int64(len(content))
		}
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(content); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text.Bytes())), nil })
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// layered is an image whose upper layer deletes and links.
func layered(t *testing.T) v1.Image {
	t.Helper()
	img, err := mutate.AppendLayers(empty.Image,
		layer(t,
			tar.Header{Name: "usr/", Typeflag: tar.TypeDir, Mode: 0o751, Uid: 7},
			tar.Header{Name: "usr/kept", Typeflag: tar.TypeReg, Mode: 0o4755},
			tar.Header{Name: "usr/gone", Typeflag: tar.TypeReg, Mode: 0o644}),
		layer(t,
			tar.Header{Name: "usr/.wh.gone", Typeflag: tar.TypeReg},
			tar.Header{Name: "usr/linked", Typeflag: tar.TypeLink, Linkname: "usr/kept", Mode: 0o4755}))
	if err == nil {
		img, err = mutate.Config(img, v1.Config{
			Env: []string{"A=b=c"}, Entrypoint: []string{"run"}, Cmd: []string{"it"}, WorkingDir: "/srv", User: "7",
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// sources writes the image in each form that Import takes.
func sources(t *testing.T) map[string]string {
	t.Helper()
	img, dir := layered(t), t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	tag, err := name.NewTag("tiny")
	if err != nil {
		t.Fatal(err)
	}
	if err := tarball.WriteToFile(at("docker.tar"), tag, img); err != nil {
		t.Fatal(err)
	}
	l, err := layout.Write(at("layout"), empty.Index)
	if err == nil {
		err = l.AppendImage(img)
	}
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(at("layout.tar"))
	if err != nil {
		t.Fatal(err)
	}
	w := tar.NewWriter(f)
	if err := w.AddFS(os.DirFS(at("layout"))); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	return map[string]string{"docker save": at("docker.tar"), "layout": at("layout"), "tar of a layout": at("layout.tar")}
}

func TestImport(t *testing.T) {
	for form, source := range sources(t) {
		t.Run(form, func(t *testing.T) {
			s, err := Open(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			img, err := s.Import(t.Context(), "my/app", source, nil)
			if err != nil {
				t.Fatal(err)
			}
			if img.Reference != "my/app:latest" || img.WorkingDir != "/srv" || img.User != "7" || len(img.Command) != 2 ||
				len(img.Env) != 1 || img.Env[0].Value != "b=c" {
				t.Errorf("described as %+v", img)
			}
			_, path, err := s.Find("my/app:latest")
			if err != nil {
				t.Fatal(err)
			}
			checkTree(t, path)
		})
	}
}

func checkTree(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	root, err := erofs.Open(f)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"usr/kept": "content of usr/kept", "usr/linked": "content of usr/kept"} {
		if got, err := fs.ReadFile(root, name); err != nil || string(got) != want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	if _, err := fs.Stat(root, "usr/gone"); err == nil {
		t.Error("a deleted file is there")
	}
	dir, err := fs.Stat(root, "usr")
	if err != nil || dir.Mode().Perm() != 0o751 {
		t.Errorf("usr: %v, %v", dir, err)
	}
	// The library's reader gives the bits as they are on disk.
	if kept, err := fs.Stat(root, "usr/kept"); err != nil || kept.Mode()&0o7777 != 0o4755 {
		t.Errorf("usr/kept: %v, %v", kept, err)
	}
}

func TestImportRefusesOtherThings(t *testing.T) {
	s, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	text := filepath.Join(t.TempDir(), "text")
	if err := os.WriteFile(text, []byte("no image"), 0o600); err != nil {
		t.Fatal(err)
	}
	for source, want := range map[string]errs.Kind{text: errs.Invalid, t.TempDir(): errs.Invalid, "/does/not/exist": errs.NotExist} {
		if _, err := s.Import(t.Context(), "x", source, nil); !errs.Is(err, want) {
			t.Errorf("%s: %v, want %v", source, err, want)
		}
	}
}

// A layer that fails in the middle must not give half an image.
func TestImportRefusesNamesOutside(t *testing.T) {
	img, err := mutate.AppendLayers(empty.Image, layer(t,
		tar.Header{Name: "file", Typeflag: tar.TypeReg}, tar.Header{Name: "../../outside", Typeflag: tar.TypeReg}))
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "layout")
	l, err := layout.Write(dir, empty.Index)
	if err == nil {
		err = l.AppendImage(img)
	}
	if err != nil {
		t.Fatal(err)
	}
	s, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Import(t.Context(), "x", dir, nil); !errs.Is(err, errs.Invalid) {
		t.Errorf("took it: %v", err)
	}
}

func TestRemove(t *testing.T) {
	s, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	source := sources(t)["layout"]
	for _, ref := range []string{"one", "two"} {
		if _, err := s.Import(t.Context(), ref, source, nil); err != nil {
			t.Fatal(err)
		}
	}
	_, path, err := s.Use("one", "sandbox")
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Remove("one"); err != nil { // two is the same image
		t.Fatal(err)
	}
	if err := s.Remove("two"); !errs.Is(err, errs.Busy) {
		t.Errorf("removed while in use: %v", err)
	}
	if err := s.Release("sandbox"); err != nil {
		t.Fatal(err)
	}
	if err := s.Remove("two:latest"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("its file: %v", err)
	}
	if err := s.Remove("two"); !errs.Is(err, errs.NotExist) {
		t.Errorf("removed again: %v", err)
	}
}

func TestReplacedImageGoesWithItsLastUser(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := Open(t.TempDir())
	must(err)
	add := func(content string) {
		file := filepath.Join(s.dir, "tmp", "new")
		must(os.WriteFile(file, []byte(content), 0o600))
		_, err := s.Add("app", &v1.ConfigFile{}, file)
		must(err)
	}
	add("old")
	old, _, err := s.Use("app", "sandbox")
	must(err)
	add("new")
	for _, users := range [][2]string{{"sandbox", "snapshot"}, {"snapshot", "fork"}} {
		_, err = s.Retain(old.Digest, users[1])
		must(err)
		must(s.Release(users[0]))
	}
	must(s.Release("fork"))
	if _, err := s.Retain(old.Digest, "late"); !errs.Is(err, errs.NotExist) {
		t.Errorf("the unused image is still there: %v", err)
	}
}

func TestImagesAreReadOnlyAfterAChange(t *testing.T) {
	s := must(Open(t.TempDir()))
	must(s.Import(t.Context(), "first", layoutOf(t, imageOf(t, "file")), nil))
	for i, alias := range []string{"second", "third"} {
		must(0, must(Open(s.dir)).Tag("first", alias)) // as another process
		must(0, os.Chtimes(filepath.Join(s.dir, "refs"), time.Time{}, time.Unix(int64(1000+i), 0)))
		if got := must(s.Images(t.Context())); len(got) != 2+i {
			t.Errorf("after the tag %s: %v", alias, got)
		}
	}
	must(0, os.Truncate(s.refPath("first:latest"), 0))
	if got := must(s.Images(t.Context())); len(got) != 3 {
		t.Errorf("the references were read again: %v", got)
	}
}
