package oci

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/erofs/go-erofs"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/guestfile"
	"agentdrive/volumes/attach"
)

const (
	initArgs = "rdinit=" + vminit.Program + " -- " + vminit.Command

	probeTimeout         = 20 * time.Second
	emulatedProbeTimeout = 3 * time.Minute
)

// bootFiles are everything that a guest needs of this host, so that its saved memory
// depends on no file but the image.
type bootFiles struct {
	program, machine string // QEMU, and its qemu.Hardware.Machine
	kernelFile       string
	kernel           []byte
	initramfs        qemu.Initramfs
}

// readBootFiles leaves out vminit.Program.
func (c VMConfig) readBootFiles(ctx context.Context) (b bootFiles, err error) {
	if b.program, err = qemu.Find(); err != nil {
		return b, err
	}
	if err := qemu.CheckModel(ctx, b.program, c.CPU); err != nil {
		return b, err
	}
	kernel, err := qemu.FindKernel(c.Kernel)
	if err != nil {
		return b, err
	}
	b.kernelFile = kernel.File
	if b.kernel, err = os.ReadFile(kernel.File); err != nil {
		return b, errs.E("", errs.Unsupported, "cannot read the guest kernel", err)
	}
	modules, err := kernel.Modules(vminit.Modules...)
	if err != nil {
		return b, err
	}
	for i, code := range modules {
		b.initramfs.Add(fmt.Sprintf("%s/%02d", vminit.ModulesDir, i), 0o600, code)
	}
	b.machine, err = qemu.MachineType(ctx, b.program)
	return b, err
}

func (b *bootFiles) write(dir string) error {
	for name, data := range map[string][]byte{"kernel": b.kernel, "initramfs": b.initramfs.Bytes()} {
		name = filepath.Join(dir, name)
		if err := atomicfile.Write(name, data); err != nil {
			return err
		}
		if err := os.Chmod(name, 0o644); err != nil {
			return err
		}
	}
	return nil
}

func (r *Runtime) bootDir() string { return filepath.Join(r.cfg.Dir, "boot") }

func (r *Runtime) writeBootFiles(ctx context.Context) error {
	b, err := r.cfg.VM.readBootFiles(ctx)
	if err != nil {
		return err
	}
	inside := os.DirFS(r.cfg.Inside) // has vminit.Program
	err = fs.WalkDir(inside, ".", func(name string, e fs.DirEntry, err error) error {
		// Containers may have left their first process, which would only take memory.
		if err != nil || !e.Type().IsRegular() || strings.HasPrefix(name, node.CurrentProgram+guestfile.Suffix) {
			return err
		}
		data, err := fs.ReadFile(inside, name)
		b.initramfs.Add(filepath.Join(node.InsideDir, name), 0o755, data)
		return err
	})
	if err != nil {
		return err
	}
	for _, dir := range []string{r.bootDir(), r.cfg.VM.ProxyDir} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		if err := os.Chmod(dir, 0o755); err != nil {
			return err
		}
	}
	r.machineType = b.machine
	return b.write(r.bootDir())
}

// Check returns the kernel's path, or errs.Unsupported if this host cannot run such machines.
// It is Probe, except that it does not wait for an emulated guest to boot.
func (c VMConfig) Check(ctx context.Context) (string, error) {
	if !c.Emulated {
		return c.Probe(ctx)
	}
	b, err := c.readBootFiles(ctx)
	return b.kernelFile, err
}

// Probe boots a guest as a sandbox does, until it has mounted its root, and returns the kernel's
// path. The running program must call RunVM for VMCommand.
func (c VMConfig) Probe(ctx context.Context) (string, error) {
	const noKVM = "use a host with hardware virtualization, or pass --vm-accelerator software, which is slow and only for tests"
	b, err := c.readBootFiles(ctx)
	if err != nil {
		return b.kernelFile, err
	}
	limit, hint := emulatedProbeTimeout, "name the kernel of Debian's linux-image-cloud-amd64 with --vm-kernel"
	if !c.Emulated {
		device, err := os.OpenFile("/dev/kvm", os.O_RDWR, 0)
		if err != nil {
			return b.kernelFile, errs.E("", errs.Unsupported, "KVM is unavailable", err).WithHint(noKVM)
		}
		device.Close()
		limit = probeTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	out, err := b.boot(ctx, qemu.Hardware{Machine: b.machine, CPU: c.CPU, Emulated: c.Emulated, CPUs: 1, MemoryMiB: 384})
	if err != nil || bytes.Contains(out, []byte(vminit.ProbePassed)) {
		return b.kernelFile, err
	}
	why := "no guest boots with " + b.kernelFile
	if !c.Emulated && !bytes.Contains(out, []byte("Power down")) { // some nested hypervisors run no stock kernel
		why, hint = fmt.Sprintf("no guest boots under this host's KVM within %v", limit), noKVM
	}
	for line := range bytes.Lines(out) {
		if line = bytes.TrimSpace(line); len(line) > 0 && !bytes.Contains(line, []byte(": warning: ")) {
			why += fmt.Sprintf(": %.200s", line)
			break
		}
	}
	return b.kernelFile, errs.E("", errs.Unsupported, why, nil).WithHint(hint)
}

// boot returns the console's output of a probe.
func (b *bootFiles) boot(ctx context.Context, h qemu.Hardware) ([]byte, error) {
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	b.initramfs.Add(vminit.Program, 0o755, self)
	dir, err := os.MkdirTemp("", "agentdrive-probe")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := b.write(dir); err != nil {
		return nil, err
	}
	disks, err := makeProbeDisks(ctx, dir)
	if err != nil {
		return nil, err
	}
	args := h.ProbeArgs(filepath.Join(dir, "kernel"), filepath.Join(dir, "initramfs"), initArgs+" "+vminit.Probe, disks)
	out, _ := exec.CommandContext(ctx, b.program, args...).CombinedOutput() // the output decides
	return out, nil
}

// makeProbeDisks returns an empty image and, if this host can format one, an empty volume.
func makeProbeDisks(ctx context.Context, dir string) ([]string, error) {
	image, volume := filepath.Join(dir, "image"), filepath.Join(dir, "volume")
	f, err := os.Create(image)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(erofs.Create(f, erofs.WithTempDir(dir)).Close(), f.Close()); err != nil {
		return nil, err
	}
	mkfs, err := exec.LookPath("mkfs.ext4")
	if err != nil {
		return []string{image}, nil
	}
	if out, err := exec.CommandContext(ctx, mkfs, append(attach.MkfsOptions(), volume, "16M")...).CombinedOutput(); err != nil {
		return nil, errs.E("mkfs.ext4", errs.IO, string(bytes.TrimSpace(out)), err)
	}
	return []string{image, volume}, nil
}
