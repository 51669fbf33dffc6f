package main

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"strconv"
	"time"
	"unsafe"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// attack prints "refused: why" or "done".
func attack(name string, args []string) {
	err := attacks[name](args)
	if err != nil {
		fmt.Println("refused:", err)
		return
	}
	fmt.Println("done")
}

// attacks must be harmless to the host if they succeed.
var attacks = map[string]func(args []string) error{
	"mount":       call(unix.SYS_MOUNT), // no paths: EFAULT if the filter lets it through
	"fsopen":      func([]string) error { _, err := unix.Fsopen("tmpfs", 0); return err },
	"remount":     func([]string) error { _, err := unix.Fspick(unix.AT_FDCWD, "/proc/sys", 0); return err },
	"umount":      call(unix.SYS_UMOUNT2),
	"unshare":     func([]string) error { return unix.Unshare(unix.CLONE_NEWUSER) },
	"module":      call(unix.SYS_INIT_MODULE), // an empty image: ENOEXEC if permitted
	"bpf":         call(unix.SYS_BPF),
	"io_uring":    call(unix.SYS_IO_URING_SETUP),
	"keyctl":      call(unix.SYS_KEYCTL),
	"syslog":      func([]string) error { _, err := unix.Klogctl(unix.SYSLOG_ACTION_SIZE_BUFFER, nil); return err },
	"become-root": func([]string) error { return unix.Setuid(0) },
	// grant-raw gives a program the file capability of Debian's ping.
	"grant-raw": func(args []string) error {
		const revision2, effective = 2 << 24, 1
		value, _ := binary.Append(nil, binary.LittleEndian, []uint32{revision2 | effective, 1 << unix.CAP_NET_RAW, 0, 0, 0})
		return unix.Setxattr(args[0], "security.capability", value, 0)
	},
	"userfaultfd": func([]string) error {
		_, _, e := unix.Syscall(unix.SYS_USERFAULTFD, 1, 0, 0) // user mode only: allowed to everybody by the kernel
		return failed(e)
	},
	"kexec": func([]string) error {
		const invalidFlags = 0xff00 // EINVAL if permitted
		_, _, e := unix.Syscall6(unix.SYS_KEXEC_LOAD, 0, 0, 0, invalidFlags, 0, 0)
		return failed(e)
	},
	"reboot": call(unix.SYS_REBOOT),       // no magic numbers: EINVAL if permitted
	"clock":  call(unix.SYS_SETTIMEOFDAY), // no time and no zone: only the permission check
	"mknod":  func([]string) error { return unix.Mknod("/tmp/disk", unix.S_IFBLK|0o600, 254<<8) },
	"rawsocket": func([]string) error {
		_, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW, unix.IPPROTO_ICMP)
		return err
	},
	// firewall replaces all rules of the packet filter that it can get at.
	"firewall": func([]string) error {
		var c nftables.Conn
		c.FlushRuleset()
		c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"})
		return c.Flush()
	},
	"tunnel": func([]string) error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR, 0)
		if err != nil {
			return err
		}
		request, err := unix.NewIfreq("tun0")
		if err != nil {
			return err
		}
		request.SetUint16(unix.IFF_TUN)
		return unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	},
	"rlimit": func([]string) error {
		var now unix.Rlimit
		if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &now); err != nil {
			return err
		}
		return unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: now.Max + 1, Max: now.Max + 1})
	},
	"ptrace": func(args []string) error {
		pid, err := strconv.Atoi(args[0])
		if err != nil {
			return err
		}
		return unix.PtraceSeize(pid) // does not stop the process
	},
	// write opens a file for writing and writes nothing.
	"write": func(args []string) error {
		f, err := os.OpenFile(args[0], os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		return f.Close()
	},
	"read": func(args []string) error {
		text, err := os.ReadFile(args[0])
		if err == nil && len(text) == 0 {
			return fmt.Errorf("empty")
		}
		return err
	},
	"connect": func(args []string) error {
		c, err := net.DialTimeout("tcp", args[0], 2*time.Second)
		if err != nil {
			return err
		}
		return c.Close()
	},
	// interfaces asks the API's socket, which the host made, for its network.
	"interfaces": func([]string) error {
		buffer := make([]byte, 4096)
		request := struct {
			size int32
			_    int32
			at   unsafe.Pointer
		}{size: int32(len(buffer)), at: unsafe.Pointer(&buffer[0])}
		fd, err := unix.PidfdOpen(1, 0)
		if err != nil {
			return err
		}
		socket, err := unix.PidfdGetfd(fd, 3, 0)
		if err != nil {
			return err
		}
		const siocgifconf = 0x8912
		_, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(socket), siocgifconf, uintptr(unsafe.Pointer(&request)))
		if e != 0 {
			return e
		}
		const each = 40
		if n := int(request.size) / each; n > 2 {
			return nil
		}
		return fmt.Errorf("only the sandbox's own interfaces")
	},
	// fork starts processes until it may not, and leaves them.
	"fork": func([]string) error {
		for n := range 10_000 {
			if _, err := os.StartProcess("/bin/sleep", []string{"sleep", "1000"}, &os.ProcAttr{}); err != nil {
				return fmt.Errorf("after %d: %w", n, err)
			}
		}
		return nil
	},
	"memorybomb": func([]string) error {
		var all [][]byte
		for range 1024 {
			block := make([]byte, 1<<20)
			for i := 0; i < len(block); i += os.Getpagesize() {
				block[i] = 1
			}
			all = append(all, block)
		}
		fmt.Println("done with", len(all))
		return nil
	},
	"serve": func(args []string) error {
		l, err := net.Listen("tcp", ":"+args[0])
		for err == nil {
			var c net.Conn
			if c, err = l.Accept(); err == nil {
				err = c.Close()
			}
		}
		return err
	},
}

func call(number uintptr) func([]string) error {
	return func([]string) error {
		_, _, e := unix.Syscall(number, 0, 0, 0)
		return failed(e)
	}
}

// failed turns only a refusal into an error: anything else means that the
// kernel looked at the arguments.
func failed(e unix.Errno) error {
	if e == unix.EPERM || e == unix.ENOSYS || e == unix.EACCES {
		return e
	}
	return nil
}
