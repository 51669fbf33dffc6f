package image

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// imageOf makes an image from layers separated by "|". An entry is a file, a
// directory/, a symbolic>link or a hard=link.
func imageOf(t *testing.T, layers string) v1.Image {
	img := empty.Image
	for text := range strings.SplitSeq(layers, "|") {
		var entries []tar.Header
		for entry := range strings.FieldsSeq(text) {
			h := tar.Header{Name: entry, Typeflag: tar.TypeReg, Mode: 0o755}
			if strings.HasSuffix(entry, "/") {
				h.Typeflag = tar.TypeDir
			}
			for sign, kind := range map[string]byte{">": tar.TypeSymlink, "=": tar.TypeLink} {
				if from, to, ok := strings.Cut(entry, sign); ok {
					h.Name, h.Linkname, h.Typeflag = from, to, kind
				}
			}
			entries = append(entries, h)
		}
		img = must(mutate.AppendLayers(img, layer(t, entries...)))
	}
	return img
}

func layoutOf(t *testing.T, images ...v1.Image) string {
	var index v1.ImageIndex = empty.Index
	for _, img := range images {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img})
	}
	return string(must(layout.Write(t.TempDir(), index)))
}

func TestLayersApplyInOrder(t *testing.T) {
	need.Users(t)
	// A file is shown with the name of the entry that its content came from.
	for layers, want := range map[string]string{
		"cache/x y=cache/x | .wh.cache":    "y(cache/x)",
		"x y=x | ./x":                      "x(./x) y(x)",
		"s>target t=s":                     "s>target t>target",
		"d/old | .wh.d d/new":              "d/new(d/new)",
		"d/old | d/ d/new .wh.d":           "d/new(d/new)",
		"d/old | d/e/new d/.wh..wh..opq":   "d/e/new(d/e/new)",
		"e/f d>e | d/ d/.wh..wh..opq":      "e/f(e/f)",
		"/etc/x /etc/y | etc/x etc/.wh.y":  "etc/x(etc/x)",
		"usr/bin/ bin>usr/bin | bin/tool":  "bin>usr/bin usr/bin/tool(bin/tool)",
		"usr/bin/ bin>/usr/bin | bin/tool": "bin>/usr/bin usr/bin/tool(bin/tool)",
		"etc/l>../../f":                    "etc/l>../../f",
		"a b=a c=a":                        "a(a) b=a c=a",
	} {
		s := must(Open(t.TempDir()))
		img, err := s.Import(t.Context(), "x", layoutOf(t, imageOf(t, layers)), nil)
		var files bytes.Buffer
		if err == nil {
			err = Export(t.Context(), s.blobPath(img.Digest), &files)
		}
		var got []string
		in := tar.NewReader(&files)
		for h, end := in.Next(); end == nil; h, end = in.Next() {
			switch h.Typeflag {
			case tar.TypeReg:
				got = append(got, h.Name+"("+strings.TrimPrefix(string(must(io.ReadAll(in))), "content of ")+")")
			case tar.TypeSymlink:
				got = append(got, h.Name+">"+h.Linkname)
			case tar.TypeLink:
				got = append(got, h.Name+"="+h.Linkname)
			}
		}
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, %v; want %s", layers, got, err, want)
		}
	}
}

func TestImportChoosesAndVerifies(t *testing.T) {
	ours, other := imageOf(t, "a"), imageOf(t, "b")
	config := must(other.ConfigFile()).DeepCopy()
	config.OS, config.Architecture = "linux", "s390x"
	foreign := must(mutate.ConfigFile(other, config))
	blob := func(dir string, digest v1.Hash) string { return filepath.Join(dir, "blobs/sha256", digest.Hex) }

	partial, badLayer, badConfig, saved := layoutOf(t, foreign, ours), layoutOf(t, ours), layoutOf(t, ours), filepath.Join(t.TempDir(), "saved.tar")
	if err := errors.Join(
		os.Remove(blob(partial, must(foreign.Digest()))),
		os.WriteFile(blob(badLayer, must(must(ours.Layers())[0].Digest())), must(io.ReadAll(must(must(other.Layers())[0].Uncompressed()))), 0o600),
		os.WriteFile(blob(badConfig, must(ours.ConfigName())), append(must(ours.RawConfigFile()), ' '), 0o600),
		tarball.WriteToFile(saved, must(name.NewTag("x")), foreign),
	); err != nil {
		t.Fatal(err)
	}
	for source, want := range map[string]string{
		partial: "<nil>", layoutOf(t, ours, ours): "<nil>", layoutOf(t, ours, other): "has 2 images",
		badLayer: "damaged", badConfig: "damaged", saved: "is for linux/s390x",
	} {
		if _, err := must(Open(t.TempDir())).Import(t.Context(), "x", source, nil); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestDamagedReference(t *testing.T) {
	s, source := must(Open(t.TempDir())), layoutOf(t, imageOf(t, "a"))
	for _, ref := range []string{"replaced:latest", "removed:latest"} {
		must(os.Create(s.refPath(ref))).Close()
	}
	must(s.Import(t.Context(), "replaced", source, nil))
	if list := must(s.Images(t.Context())); len(list) != 1 {
		t.Errorf("listed %v", list)
	}
	if first, second := s.Remove("removed"), s.Remove("removed"); first != nil || !errs.Is(second, errs.NotExist) {
		t.Error(first, second)
	}
}
