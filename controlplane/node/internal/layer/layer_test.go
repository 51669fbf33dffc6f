package layer

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/need"
)

// xattrsFor returns an ACL for user 7, and a capability, of the sandbox whose root is firstID.
func xattrsFor(firstID uint32) map[string][]byte {
	const none, read = 1<<32 - 1, 4 << 16
	words := func(w ...uint32) []byte { b, _ := binary.Append(nil, binary.LittleEndian, w); return b }
	return map[string][]byte{
		"system.posix_acl_access": words(2, 1|read, none, 2|read, firstID+7, 4, none, 16|read, none, 32, none),
		"security.capability":     words(3<<24, 1, 0, 0, 0, firstID),
		"trusted.empty":           {},
	}
}

func TestLayerMovesToOtherIDs(t *testing.T) {
	need.Admin(t)
	must := func(all ...error) {
		t.Helper()
		if err := errors.Join(all...); err != nil {
			t.Fatal(err)
		}
	}
	const before, after = 1 << 20, 2 << 20
	from, to, deep := t.TempDir(), t.TempDir(), strings.Repeat(strings.Repeat("d", 250)+"/", 20)
	root, err := os.OpenRoot(from)
	must(err)
	defer root.Close()
	must(root.WriteFile("f", []byte("x"), 0o440), root.Chown("f", before+5, before), root.MkdirAll(deep, 0o700), root.Link("f", deep+"f"))
	special := map[string]uint32{"/pipe": unix.S_IFIFO, "/socket": unix.S_IFSOCK, "/whiteout": unix.S_IFCHR}
	for name, mode := range special {
		must(unix.Mknod(from+name, mode, 0))
	}
	for name, value := range xattrsFor(before) {
		must(unix.Setxattr(from+"/f", name, value, 0))
	}
	var stream bytes.Buffer
	must(Write(t.Context(), &stream, from, before))
	if Restore(t.Context(), bytes.NewReader(stream.Bytes()[:stream.Len()-1]), t.TempDir(), after) == nil {
		t.Error("a truncated stream was accepted")
	}
	var stat unix.Stat_t
	must(Restore(t.Context(), &stream, to, after), unix.Lstat(to+"/f", &stat))
	if stat.Uid != after+5 || stat.Gid != after || stat.Nlink != 2 {
		t.Errorf("f: %+v", stat)
	}
	for name, mode := range special {
		must(unix.Lstat(to+name, &stat))
		if stat.Mode != mode || stat.Uid != after+65534 { // never the host's root
			t.Errorf("%s: %+v", name, stat)
		}
	}
	for name, want := range xattrsFor(after) {
		got := make([]byte, 100)
		if n, err := unix.Getxattr(to+"/f", name, got); err != nil || !bytes.Equal(got[:n], want) {
			t.Errorf("%s: got %x, %v; want %x", name, got, err, want)
		}
	}
}

// A label names the pod that wrote the file. Another pod could not read it, and Bottlerocket refuses to set it.
func TestSELinuxLabelsStayBehind(t *testing.T) {
	need.Admin(t)
	const name, label = "security.selinux", "system_u:object_r:data_t:s0:c1,c2"
	var stream bytes.Buffer // as earlier releases have saved it
	out, to := gob.NewEncoder(&stream), t.TempDir()
	top := entry{Name: ".", Mode: unix.S_IFDIR | 0o755, Xattrs: map[string][]byte{name: []byte(label)}}
	if err := errors.Join(out.Encode(top), out.Encode(entry{}), Restore(t.Context(), &stream, to, 0)); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 100)
	_, _ = unix.Getxattr(to, name, got) // without SELinux there is none
	if bytes.HasPrefix(got, []byte(label)) {
		t.Error("the label was restored")
	}
}
