package oci

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path"
	"strconv"
	"sync"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
)

// VMCommand is the first argument with which Config.Program must call RunVM.
const VMCommand = vminit.Command

const (
	jailStage     = "jail"
	maxGuestConns = 1024 // from a guest to each socket of the host
	maxHostConns  = 1 << 20
)

// RunVM is the first process of a virtual machine, or of the container around it.
func RunVM(args []string) error {
	if len(args) < 3 || args[0] != jailStage || os.Getpid() != 1 {
		return vminit.Run(args)
	}
	disks, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	return runJail(disks, exec.Command(args[2], args[3:]...))
}

// runJail runs QEMU and relays between the host's sockets and the guest. Its descriptors
// are the listeners for the API and the control port, and then those of QEMU.
func runJail(disks int, cmd *exec.Cmd) error {
	inbound := []string{vminit.API, vminit.Control}
	for i, to := range inbound {
		f := os.NewFile(uintptr(ListenFD+i), to)
		l, err := net.FileListener(f)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		go relay(l, "tcp", to, maxHostConns)
	}
	for from, to := range map[string]string{
		node.VMAPI:     path.Join(node.InsideDir, node.APISocket),
		node.VMGateway: path.Join(node.InsideDir, node.GatewaySocket),
		vminit.Proxy:   path.Join(jailProxy, ProxySocket),
	} {
		l, err := net.Listen("tcp", from)
		if err != nil {
			return err
		}
		go relay(l, "unix", to, maxGuestConns)
	}
	for fd := qemu.MonitorFD; fd < qemu.FirstDiskFD+disks; fd++ {
		cmd.ExtraFiles = append(cmd.ExtraFiles, os.NewFile(uintptr(fd+len(inbound)), "inherited"))
	}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

func relay(l net.Listener, network, address string, limit int) {
	dialer := net.Dialer{Timeout: guestTimeout, KeepAlive: -1} // a paused guest answers no probes
	for open := make(chan struct{}, limit); ; {
		in, err := l.Accept()
		if err != nil { // out of descriptors
			time.Sleep(100 * time.Millisecond)
			continue
		}
		open <- struct{}{}
		go func() {
			defer func() { in.Close(); <-open }()
			if out, err := dialer.Dial(network, address); err == nil {
				defer out.Close()
				var both sync.WaitGroup
				both.Go(func() { forward(out, in) })
				forward(in, out)
				both.Wait()
			}
		}()
	}
}

// forward ignores errors: both peers notice that their connection ends.
func forward(to, from net.Conn) {
	_, _ = io.Copy(to, from)
	_ = to.(interface{ CloseWrite() error }).CloseWrite()
}
