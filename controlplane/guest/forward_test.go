package guest

import (
	"bufio"
	"io"
	"net"
	"path/filepath"
	"testing"

	"agentdrive/internal/testing/testnet"
)

// What a program sends arrives, also its end; the answer comes after that.
func TestDoor(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	out, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	go func() {
		c, err := out.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		if b, err := io.ReadAll(c); err == nil {
			_, _ = c.Write(append(b, " and back\n"...))
		}
	}()
	free, err := net.Listen("tcp", testnet.ReserveAddress(t))
	if err != nil {
		t.Fatal(err)
	}
	d := Door{Listen: free.Addr().String(), Socket: socket}
	if err := d.open(t.Context()); err == nil {
		t.Error("a door at a port that is taken")
	}
	free.Close()
	ctx := t.Context()
	if err := d.open(ctx); err != nil {
		t.Fatal(err)
	}
	in, err := net.Dial("tcp", d.Listen)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if _, err := io.WriteString(in, "there"); err != nil {
		t.Fatal(err)
	}
	if err := in.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(in).ReadString('\n'); line != "there and back\n" {
		t.Errorf("%q, %v", line, err)
	}
}
