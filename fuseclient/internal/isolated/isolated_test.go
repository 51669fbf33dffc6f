//go:build linux

package isolated

import (
	"os"
	"runtime"
	"testing"
	"time"
)

// An isolated thread keeps no descriptor open, so it cannot keep a killed
// process's device alive. The Go runtime still works on the thread.
func TestThreadHasNoDescriptors(t *testing.T) {
	file, err := os.Create(t.TempDir() + "/device")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	hasFile := func() bool {
		to, _ := os.Readlink(FDPath(int(file.Fd())))
		return to == file.Name()
	}
	for len(idle) > 0 { // these threads are older than the file
		close(<-idle)
	}
	for range 3 {
		var inside, outside bool
		err := Run(func() error {
			inside = hasFile()
			Outside(func() { outside = hasFile() })
			runtime.GC()
			<-time.After(time.Microsecond)
			return nil
		})
		if err != nil || inside || !outside {
			t.Errorf("the thread has the file: %v, the process: %v; error: %v", inside, outside, err)
		}
	}
}
