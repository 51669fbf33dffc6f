package procfs_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/testing/need"
)

// A listing of /proc/PID/task can skip a thread while others exit, and that thread may be the last to hold the files.
func TestKilledProcessRunsUntilItsFilesAreClosed(t *testing.T) {
	need.Time(t)
	const childVariable = "PROCFS_TEST_CHILD"
	if os.Getenv(childVariable) != "" {
		var started sync.WaitGroup
		for range 50 {
			started.Add(1)
			go func() {
				runtime.LockOSThread()
				started.Done()
				time.Sleep(time.Minute)
			}()
		}
		started.Wait()
		fmt.Println("ready")
		time.Sleep(time.Minute)
	}
	for round := range 1000 {
		cmd := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), childVariable+"=1")
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		for procfs.Runs(cmd.Process.Pid) {
		}
		pipe := []unix.PollFd{{Fd: int32(out.(*os.File).Fd())}}
		if _, err := unix.Poll(pipe, 0); err != nil || pipe[0].Revents&unix.POLLHUP == 0 {
			t.Errorf("round %d: the process still has its output open (%v)", round, err)
		}
		_ = cmd.Wait() // reports the signal
	}
}
