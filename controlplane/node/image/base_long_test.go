//go:build long

package image

import (
	"testing"
	"time"
)

// TestBuildBase takes minutes on a busy machine and needs Debian's archive.
func TestBuildBase(t *testing.T) {
	s, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	for range 2 { // the second time there is nothing to do
		images, err := s.BuildBase(t.Context(), func(line string) { t.Log(time.Since(begin).Round(time.Second), line) })
		if err != nil {
			t.Fatal(err)
		}
		if len(images) != 3 {
			t.Errorf("made %+v", images)
		}
	}
}
