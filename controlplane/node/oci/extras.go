package oci

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/sdkenv"
)

// Where the platform's clients expect a large environment once more, as
// NAME\0VALUE\0 for each variable: programs that clear theirs, as init systems do,
// load it from there.
const (
	envDir      = "/var/secrets/bl-env"
	envFile     = "env"
	envVariable = "BL_ENV_VAR_PATH" // names the file
	largeEnv    = 2 << 10           // bytes; of a smaller one no file shows the secrets
)

// addEnvFile gives a sandbox with a large environment its file. dir is a place for
// it in the sandbox's memory, outside its root.
func (l *launch) addEnvFile(s *specs.Spec, dir string) error {
	text := l.envFileText()
	if l.warm || len(text) < largeEnv {
		return nil
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, envFile), text, 0o444); err != nil {
		return err
	}
	s.Mounts = append(s.Mounts, specs.Mount{Destination: envDir, Type: "bind", Source: dir, Options: []string{"bind", "ro", "nosuid", "nodev", "noexec"}})
	s.Process.Env = append(s.Process.Env, envVariable+"="+envDir+"/"+envFile)
	return nil
}

func (l *launch) envFileText() []byte {
	var text []byte
	for _, e := range sdkenv.Guard(l.environment()) {
		text = append(append(text, strings.Replace(e, "=", "\x00", 1)...), 0)
	}
	return text
}

// The device of tunnels.
const (
	tunPath   = "/dev/net/tun"
	miscMajor = 10
	tunMinor  = 200
)

// addTun gives a sandbox that asked for it the device of tunnels: a node of its own
// in dir, for the host's may be closed to it. It needs the thread of launch.run.
func (l *launch) addTun(s *specs.Spec, dir string) error {
	if !l.spec.Tun && !l.spec.Nested() { // rootless containers reach the network through it
		return nil
	}
	return addDevice(s, dir, tunPath, tunMinor)
}

func addDevice(s *specs.Spec, dir, path string, minor uint32) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	if err := unix.Mount("devices", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "mode=0755,size=4k"); err != nil {
		return err
	}
	device := filepath.Join(dir, filepath.Base(path))
	if err := unix.Mknod(device, unix.S_IFCHR, int(unix.Mkdev(miscMajor, minor))); err != nil {
		return err
	}
	if err := os.Chmod(device, 0o666); err != nil {
		return err
	}
	s.Mounts = append(s.Mounts, specs.Mount{Destination: path, Type: "bind", Source: device, Options: []string{"bind", "nosuid", "noexec"}})
	s.Linux.Resources.Devices = append(s.Linux.Resources.Devices, specs.LinuxDeviceCgroup{
		Allow: true, Type: "c", Major: new(int64(miscMajor)), Minor: new(int64(minor)), Access: "rw",
	})
	return nil
}
