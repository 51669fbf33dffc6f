package gitpatch

import (
	"bytes"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// A file is created, changed through many sizes, and removed. git applies each patch in both directions.
func TestGitAppliesBinaryPatches(t *testing.T) {
	need.Programs(t, "git")
	dir, random := t.TempDir(), rand.NewChaCha8([32]byte{})
	info := func(content []byte) meta.FileInfo {
		if content == nil {
			return meta.FileInfo{}
		}
		return meta.FileInfo{Mode: meta.ModeRegular | 0o644, Size: uint64(len(content))}
	}
	var before []byte
	for _, size := range []int{1, 2, 3, 4, 0, 41, 5000, -1} {
		var after []byte
		if size >= 0 {
			after = make([]byte, size)
			_, _ = random.Read(after[min(1, size):]) // the first byte makes it binary
		}
		change := meta.PathChange{Path: []byte("/a b.pyc"), Old: info(before), New: info(after), Written: true}
		patch, err := Format(change, func(old bool) ([]byte, error) { return map[bool][]byte{true: before, false: after}[old], nil })
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range [][]byte{after, before, after} {
			git := exec.Command("git", [][]string{{"apply"}, {"apply", "--reverse"}}[i%2]...)
			git.Dir, git.Stdin = dir, strings.NewReader(patch)
			out, err := git.CombinedOutput()
			got, readErr := os.ReadFile(filepath.Join(dir, "a b.pyc"))
			if err != nil || !bytes.Equal(got, want) || os.IsNotExist(readErr) != (want == nil) {
				t.Fatalf("size %d, step %d: %v: %s\n%s", size, i, err, out, patch)
			}
		}
		before = after
	}
}
