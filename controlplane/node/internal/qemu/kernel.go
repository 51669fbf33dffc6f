package qemu

import (
	"bytes"
	"debug/elf"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// Kernel is an installed or unpacked kernel package.
type Kernel struct {
	File    string
	modules string
}

// FindKernel takes ROOT/boot/vmlinuz-VERSION, or "" for the newest one in /boot.
func FindKernel(file string) (Kernel, error) {
	const hint = "install or unpack linux-image-cloud-amd64, and name its boot/vmlinuz-VERSION with --vm-kernel"
	if file == "" {
		installed, _ := filepath.Glob("/boot/vmlinuz-*") // the pattern is valid
		var newest time.Time
		for _, name := range installed {
			if info, err := os.Stat(name); err == nil && info.ModTime().After(newest) {
				file, newest = name, info.ModTime()
			}
		}
	}
	if file == "" {
		return Kernel{}, errs.E("", errs.Unsupported, "there is no guest kernel in /boot", nil).WithHint(hint)
	}
	file, err := filepath.EvalSymlinks(file)
	if err != nil {
		return Kernel{}, errs.E("", errs.Unsupported, "cannot read the guest kernel", err).WithHint(hint)
	}
	for _, lib := range []string{"../lib/modules", "../usr/lib/modules"} {
		dir := filepath.Join(filepath.Dir(file), lib, strings.TrimPrefix(filepath.Base(file), "vmlinuz-"))
		if _, err := os.Stat(dir); err == nil {
			return Kernel{file, dir}, nil
		}
	}
	return Kernel{}, errs.E("", errs.Unsupported, "there are no modules in lib/modules for the guest kernel "+file, nil).WithHint(hint)
}

func moduleName(file string) string {
	name, _, _ := strings.Cut(filepath.Base(file), ".ko")
	return strings.ReplaceAll(name, "-", "_")
}

// Modules returns the named modules and their dependencies in loading order. An
// unpacked package has no modules.dep, so it reads the modules themselves.
func (k Kernel) Modules(names ...string) (ordered [][]byte, err error) {
	builtin, err := os.ReadFile(filepath.Join(k.modules, "modules.builtin"))
	if err != nil {
		return nil, err
	}
	have, files := map[string]bool{"": true}, map[string]string{}
	for file := range strings.FieldsSeq(string(builtin)) {
		have[moduleName(file)] = true
	}
	err = filepath.WalkDir(k.modules, func(file string, _ fs.DirEntry, err error) error {
		if strings.Contains(filepath.Base(file), ".ko") {
			files[moduleName(file)] = file
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	var add func(names []string) error
	add = func(names []string) error {
		for _, name := range names {
			if name = strings.ReplaceAll(name, "-", "_"); have[name] {
				continue
			} else if files[name] == "" {
				return errs.E("", errs.Unsupported, k.File+" lacks the module "+name, nil).WithHint("use Debian's linux-image-cloud-amd64")
			}
			have[name] = true
			code, info, err := readModule(files[name])
			if err != nil {
				return fmt.Errorf("read %s: %w", files[name], err)
			}
			if err := add(dependencies(info, files)); err != nil {
				return err
			}
			ordered = append(ordered, code)
		}
		return nil
	}
	err = add(names)
	return ordered, err
}

func readModule(file string) (code, info []byte, err error) {
	if tool := map[string]string{".xz": "xz", ".zst": "zstd"}[filepath.Ext(file)]; tool != "" {
		code, err = exec.Command(tool, "-dc", file).Output()
	} else {
		code, err = os.ReadFile(file)
	}
	if err != nil {
		return nil, nil, err
	}
	object, err := elf.NewFile(bytes.NewReader(code))
	if err != nil || object.Section(".modinfo") == nil {
		return nil, nil, errs.E("", errs.Corrupt, "not a kernel module", err)
	}
	info, err = object.Section(".modinfo").Data()
	return code, info, err
}

// dependencies reads a module's .modinfo. A soft dependency is what the kernel would ask modprobe
// for, which a guest lacks. That on a checksum or cipher is met by its generic implementation.
func dependencies(info []byte, files map[string]string) (needs []string) {
	for field := range strings.SplitSeq(string(info), "\x00") {
		if list, ok := strings.CutPrefix(field, "depends="); ok {
			needs = append(needs, strings.Split(list, ",")...)
		} else if list, ok := strings.CutPrefix(field, "softdep="); ok {
			for name := range strings.FieldsSeq(list) {
				if generic := strings.TrimPrefix(name, "crypto-") + "_generic"; files[generic] != "" {
					needs = append(needs, generic)
				}
			}
		}
	}
	return needs
}
