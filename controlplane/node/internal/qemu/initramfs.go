package qemu

import (
	"bytes"
	"fmt"
	"path"
	"syscall"
)

// Initramfs is a cpio archive in the "newc" format. The kernel needs no trailer.
type Initramfs struct{ bytes.Buffer }

// Add appends a file with an absolute name, and the directories above it.
func (a *Initramfs) Add(name string, perm uint32, data []byte) {
	a.add(name, syscall.S_IFREG|perm, data)
}

func (a *Initramfs) add(name string, mode uint32, data []byte) {
	if dir := path.Dir(name); dir != "/" {
		a.add(dir, syscall.S_IFDIR|0o755, nil)
	}
	a.WriteString("070701")
	// Inode, mode, owner, group, links, time, size, four device numbers, size of the name, checksum.
	for _, field := range []int{0, int(mode), 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name) + 1, 0} {
		fmt.Fprintf(a, "%08x", field)
	}
	for _, part := range [][]byte{[]byte(name + "\x00"), data} {
		a.Write(part)
		a.Write(make([]byte, -a.Len()&3))
	}
}
