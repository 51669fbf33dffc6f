package image

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"agentdrive/internal/testing/need"
)

// packed returns a complete image of a base with 1 MiB of data, after a script has changed it.
// All files have the same time, unless their name is "newer".
func packed(t *testing.T, change string) string {
	need.Admin(t)
	need.Programs(t, "mkfs.erofs")
	const script = `mkdir -p root/d/e root/other; cd root; yes | head -c 1048576 >d/large
		echo 1 >d/e/f; echo 1 >file; echo 1 >a; ln a b; ln -s d link; touch -d @1000 newer
		eval "$0"; find . ! -name newer -exec touch -hd @1000 {} +; mkfs.erofs --quiet ../image .`
	cmd := exec.Command("sh", "-ec", script, change)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return filepath.Join(cmd.Dir, "image")
}

func packedDiff(t *testing.T, full string) string {
	root := filepath.Join(t.TempDir(), "root")
	must(0, UnpackDiff(t.Context(), full, packed(t, "true"), root))
	must(exec.Command("mkfs.erofs", "--quiet", root+".erofs", root).Output())
	return root + ".erofs"
}

func wantFilesOf(t *testing.T, s *Store, ref, full string) {
	t.Helper()
	var got, want bytes.Buffer
	_, file, err := s.Find(ref)
	if err := errors.Join(err, Export(t.Context(), file, &got), Export(t.Context(), full, &want)); err != nil || !bytes.Equal(got.Bytes(), want.Bytes()) {
		t.Errorf("%s does not have the files of the complete image: %v", ref, err)
	}
}

func wantBlobs(t *testing.T, s *Store, want int) {
	t.Helper()
	if files := must(os.ReadDir(filepath.Join(s.dir, "blobs"))); len(files) != want {
		t.Errorf("the store has %v, want %d files", files, want)
	}
}

func TestImageOnBaseHasTheSameFiles(t *testing.T) {
	s := must(Open(t.TempDir()))
	for _, change := range []string{
		"true", "echo 2 >d/e/f", "rm file", "rm -r d/e", "rm -r d/e; echo >d/e", "rm -r d/e; ln -s ../other d/e",
		"rm link; mkdir link; echo >link/large", "ln -sfn other link", "chmod 700 d", "chown 7:8 file; chmod 6755 file", "touch newer",
		"ln file other/second", "rm a", "echo 2 >a", "mkfifo other/pipe; echo >.wh.file", "mkdir -m 1777 d/e/empty",
	} {
		t.Run(change, func(t *testing.T) {
			full := packed(t, change)
			if img := must(s.AddOnBase(t.Context(), "task", &v1.ConfigFile{}, packedDiff(t, full), packed(t, "true"), "key")); img.Size > 256<<10 {
				t.Errorf("the image takes %d bytes", img.Size)
			}
			wantFilesOf(t, s, "task", full)
			wantBlobs(t, s, 3) // the base, the image and its link
		})
	}
}

func TestBaseLastsAsLongAsItsImages(t *testing.T) {
	s, config, full := must(Open(t.TempDir())), &v1.ConfigFile{}, packed(t, "rm file")
	for _, replaced := range []bool{false, true} {
		base := s.blobPath(must(s.Add("base", config, packed(t, "true"))).Digest)
		must(s.AddOnBase(t.Context(), "first", config, packedDiff(t, packed(t, "rm a")), base, "key"))
		second := must(s.AddOnBase(t.Context(), "second", config, packedDiff(t, full), base, "key"))
		if replaced {
			must(s.Add("base", config, packed(t, "rm -r d")))
		}
		must(0, errors.Join(s.Remove("base"), s.Remove("first")))
		wantFilesOf(t, s, "second", full)

		must(s.Retain(second.Digest, "snapshot"))
		must(s.Add("second", config, packed(t, "rm link")))
		must(0, s.Remove("second"))
		wantBlobs(t, s, 3)
		must(0, s.Release("snapshot"))
		if _, err := s.AddOnBase(t.Context(), "late", config, packedDiff(t, full), base, "key"); err == nil {
			t.Error("an image was stored on a base that is gone")
		}
		wantBlobs(t, s, 0)
	}
}
