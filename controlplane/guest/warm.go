package guest

import (
	"bytes"
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// AwaitWork is node.TakeWork that also serves a warm sandbox. Such a sandbox waits until the first connection to
// node.ListenFD brings its environment as a JSON list. So call it before using the descriptor or any variable.
func AwaitWork() (node.Work, error) {
	work, err := node.TakeWork()
	if err != nil || !work.Spare {
		return work, err
	}
	env, err := receiveEnvironment()
	if err == nil && showEnvironment(env) != nil { // a new execution has the same effect, and takes 10 ms
		err = syscall.Exec(os.Args[0], os.Args, env)
	}
	if err == nil {
		err = replaceEnvironment(env)
	}
	if err != nil {
		return work, errs.E("guest", errs.IO, "start from a pool", err)
	}
	return node.TakeWork()
}

func receiveEnvironment() (env []string, err error) {
	fd, _, err := unix.Accept(node.ListenFD)
	if err != nil {
		return nil, err
	}
	conn := os.NewFile(uintptr(fd), "environment")
	defer conn.Close()
	err = json.NewDecoder(conn).Decode(&env)
	return env, err
}

// memoryMap is struct prctl_mm_map.
type memoryMap struct {
	startCode, endCode, startData, endData, startBrk, brk, startStack uint64
	argStart, argEnd, envStart, envEnd, auxv                          uint64
	auxvSize                                                          uint32
	exeFD                                                             int32
}

// showEnvironment replaces /proc/self/environ, where cron jobs and SSH sessions look for a container's variables.
// It needs a kernel with CONFIG_CHECKPOINT_RESTORE.
func showEnvironment(env []string) error {
	stat, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		return err
	}
	afterName := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	field := func(number int) uint64 { // as proc_pid_stat(5) counts
		value, _ := strconv.ParseUint(afterName[number-3], 10, 64) // the kernel refuses an address of 0
		return value
	}
	text := strings.Join(env, "\x00") + "\x00"
	area, err := unix.Mmap(-1, 0, len(text), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	copy(area, text)
	start := uint64(uintptr(unsafe.Pointer(&area[0])))
	brk, _ := unix.RawSyscallNoError(unix.SYS_BRK, 0, 0, 0)
	m := memoryMap{
		startCode: field(26), endCode: field(27), startStack: field(28), startData: field(45), endData: field(46), startBrk: field(47), brk: uint64(brk),
		argStart: field(48), argEnd: field(49), envStart: start, envEnd: start + uint64(len(text)), exeFD: -1,
	}
	if _, _, errno := unix.Syscall6(unix.SYS_PRCTL, unix.PR_SET_MM, unix.PR_SET_MM_MAP, uintptr(unsafe.Pointer(&m)), unsafe.Sizeof(m), 0, 0); errno != 0 {
		return errno
	}
	return nil
}
