//go:build linux

package kubecmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/guestmain"
	"agentdrive/controlplane/guest"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/node/podinit"
)

// PodInitName is the command of a pod's first process.
const PodInitName = "pod-init"

// RunPodInit is runGuest for a pod. The kubelet reports its last output as the
// reason of a failure.
func RunPodInit(ctx context.Context, a *cli.App, _ *cli.Input) error {
	runtime.MemProfileRate = 0
	credential := os.Getenv(podinit.KeyVariable)
	api, err := podinit.Listen(credential, fmt.Sprint(":", podinit.APIPort))
	if err != nil {
		return err
	}
	control, err := podinit.Listen(credential, fmt.Sprint(":", podinit.ControlPort))
	if err != nil {
		return err
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	boot, err := podinit.Await(ctx, control)
	if err != nil {
		return err
	}
	if boot.VM {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM) // a kubelet that restarts sends a second one
		go oci.RelayToGuest(api)
		boot.Linger(ctx)
		return errors.New("no control plane has moved the virtual machine out of this pod")
	}
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chdir(dir)); err != nil { // the node may have replaced the root
		return err
	}
	if err := boot.SetEnvironment(); err != nil {
		return err
	}
	return guest.Run(ctx, guest.Config{
		MCPBridge: []string{podinit.Command[0], guestmain.MCPBridge, "--"},
		Listener:  api, Listen: "127.0.0.1" + guestmain.Port, Version: a.Version, Work: boot.Work, Refusals: a.Stderr, Grace: boot.Grace,
		Doors: []guest.Door{{Listen: node.InsideAPI, Address: boot.API}, {Listen: node.InsideGateway, Address: boot.Gateway}},
	})
}
