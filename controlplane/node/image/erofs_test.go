package image

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/erofs/go-erofs"
)

// TestBlockSizeIsPageSize writes an image for each page size of arm64.
func TestBlockSizeIsPageSize(t *testing.T) {
	if blockSize != os.Getpagesize() {
		t.Errorf("blocks have %d bytes, and pages %d", blockSize, os.Getpagesize())
	}
	defer func(size int) { blockSize = size }(blockSize)

	// The larger files span several blocks of any size. The directory stays below
	// 64 KiB, because go-erofs 0.3.1 cannot search a full block of that size.
	var archive bytes.Buffer
	w, want := tar.NewWriter(&archive), map[string][]byte{}
	for i := range 250 {
		name, content := fmt.Sprintf("%0200d", i), bytes.Repeat([]byte{byte(i)}, i%20*i)
		if i%100 == 0 {
			content = bytes.Repeat([]byte("large"), 30_000+i)
		}
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: int64(len(content))}); err != nil {
			t.Fatal(err)
		}
		must(w.Write(content))
		want[name] = content
	}
	for _, blockSize = range []int{4 << 10, 16 << 10, 64 << 10} {
		file := filepath.Join(t.TempDir(), "image")
		if err := writeErofs(t.Context(), file, t.TempDir(), bytes.NewReader(archive.Bytes())); err != nil {
			t.Fatal(err)
		}
		const blockBitsAt = 1024 + 12 // blkszbits in the superblock
		image := must(os.ReadFile(file))
		if got := 1 << image[blockBitsAt]; got != blockSize {
			t.Errorf("the image for pages of %d bytes has blocks of %d", blockSize, got)
		}
		root := must(erofs.Open(bytes.NewReader(image)))
		for name, content := range want {
			if got, err := fs.ReadFile(root, name); err != nil || !bytes.Equal(got, content) {
				t.Fatalf("blocks of %d bytes: read %d of %d bytes: %v", blockSize, len(got), len(content), err)
			}
		}
	}
}
