package oci

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// Signal implements node.Signaler.
func (r *Runtime) Signal(id string, sig syscall.Signal) (n int, err error) {
	rec, err := r.read(id)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	if rec.VM != nil {
		return r.signalVM(id, sig)
	}
	if rec.Gofer != 0 {
		return r.signalGVisor(rec, sig)
	}
	for _, dir := range groups(filepath.Join(cgroupParent, rec.container())) {
		procs, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return n, err
		}
		for field := range strings.FieldsSeq(string(procs)) {
			if pid, err := strconv.Atoi(field); err == nil && pid > 0 && pid != rec.PID && syscall.Kill(pid, sig) == nil {
				n++
			}
		}
		if len(procs) > 0 { // other hierarchies list the same processes
			break
		}
	}
	return n, nil
}
