//go:build long

package image

import (
	"strings"
	"testing"
	"time"
)

// TestBuildBase takes minutes on a busy machine and needs Debian's archive, PyPI and conda-forge.
func TestBuildBase(t *testing.T) {
	s, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	for range 2 { // the second time there is nothing to do
		images, err := s.BuildBase(t.Context(), func(line string) {
			t.Log(time.Since(begin).Round(time.Second), line)
			if strings.Contains(line, "older Node.js") {
				t.Error("the image lacks a supported Node.js")
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		if len(images) != 3 {
			t.Errorf("made %+v", images)
		}
	}
}
