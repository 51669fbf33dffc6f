package image

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/sdkenv"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// recipe is one of the platform's own images. Each holds what those before it
// hold, so that one installation makes them all.
type recipe struct {
	refs     []string // its names
	packages []string // of Debian
	hook     string   // runs on the host after they are installed, with the root as $1
}

// The default image has all: programs written for the platform run node and
// python3 in it. What a sandbox does not use costs it nothing.
var recipes = []recipe{
	{
		refs: []string{"blaxel/py-app:latest"}, packages: []string{
			"ca-certificates", "curl", "git", "procps", "ripgrep", "python3", "python3-pip", "python3-venv", "python-is-python3",
		},
		hook: `mkdir -m 755 "$1"` + node.BaseHome + " && " + findPlatform,
	},
	{refs: []string{"blaxel/base-image:latest", "blaxel/node:latest"}, hook: installNode},
}

// installNode prefers conda-forge's Node.js, because Debian's is past its end of life.
// A host that reaches only Debian's archive still gets images.
const installNode = setupHook + `python3 /tmp/interpreter.py default-node >&2 || { ` +
	`echo "I: warning: PyPI or conda-forge is unavailable, so the image gets the older Node.js of Debian; ` +
	`set pip_index and conda_channel in builds.json" >&2; ` + aptInstall + `nodejs npm; }`

// findPlatform lets the image's Python, also in a virtual environment, run the platform's hook when PYTHONPATH lacks it.
var findPlatform = `tee -a "$1"/etc/python3.*/sitecustomize.py >/dev/null <<EOF
import os, sys
hook = "` + sdkenv.PythonHookDir + `/sitecustomize.py"
if os.path.dirname(hook) not in sys.path and os.access(hook, os.R_OK):
    sys.path.append(os.path.dirname(hook))
    with open(hook) as source:
        exec(source.read(), {"__file__": hook, "__name__": __name__})
EOF`

// pip lets pip install into the system's own Python: the sandbox is the
// environment.
var pip = []node.Env{{Name: "PIP_BREAK_SYSTEM_PACKAGES", Value: "1"}}

// baseConfig adds what commands of agents take for granted: "source", text in UTF-8, and the reference's home directory.
var baseConfig = node.Image{
	WorkingDir: node.BaseHome,
	Env:        append([]node.Env{{Name: "SHELL", Value: "/bin/bash"}, {Name: "LANG", Value: "C.UTF-8"}, {Name: "HOME", Value: node.BaseHome}}, pip...),
}

// BuildBase makes the platform's own images (blaxel/base-image, blaxel/py-app,
// blaxel/node) from the Debian packages that this host's apt can get. Those that
// are there already are left as they are; remove one to have it made anew.
// progress may be nil.
func (s *Store) BuildBase(ctx context.Context, progress Progress) ([]node.Image, error) {
	return s.BuildBaseFrom(ctx, Mirrors{}, progress)
}

// BuildBaseFrom is BuildBase with mirrors for the download of Node.js.
func (s *Store) BuildBaseFrom(ctx context.Context, mirrors Mirrors, progress Progress) ([]node.Image, error) {
	var out []node.Image
	last := -1 // of the recipes that lack
	lacking := make([][]string, len(recipes))
	for i, r := range recipes {
		for _, ref := range r.refs {
			img, _, err := s.Find(ref)
			switch {
			case err == nil:
				out = append(out, img)
				say(progress, ref+" already exists")
			case errs.Is(err, errs.NotExist), errs.Is(err, errs.Corrupt):
				last, lacking[i] = i, append(lacking[i], ref)
			default:
				return nil, err
			}
		}
	}
	if last < 0 {
		return out, nil
	}
	begin := time.Now()
	work, err := os.MkdirTemp(filepath.Join(s.dir, "tmp"), "base-")
	if err != nil {
		return nil, errs.E("image.base", errs.IO, "", err)
	}
	defer os.RemoveAll(work)
	if err := debootstrap(ctx, work, recipes[:last+1], mirrors, progress); err != nil {
		return nil, err
	}
	for i, refs := range lacking {
		made, err := s.fromTar(ctx, baseConfig, refs, work, tree(i))
		if err != nil {
			return nil, err
		}
		for _, img := range made {
			say(progress, fmt.Sprintf("%s: %d MiB, after %v", img.Reference, img.Size>>20, time.Since(begin).Round(time.Second)))
		}
		out = append(out, made...)
	}
	return out, nil
}

// tree names the archive of a recipe's root in the work directory.
func tree(i int) string { return fmt.Sprintf("%d.tar", i) }

// fromTar makes one image of an archive in work, under each of the names refs.
func (s *Store) fromTar(ctx context.Context, config node.Image, refs []string, work, name string) (made []node.Image, err error) {
	if len(refs) == 0 {
		return nil, nil
	}
	in, err := os.Open(filepath.Join(work, name))
	if err != nil {
		return nil, errs.E("image.base", errs.IO, "", err)
	}
	defer in.Close()
	file := filepath.Join(work, name+".erofs")
	if err := writeErofs(ctx, file, work, in); err != nil {
		return nil, err
	}
	for i, ref := range refs {
		link := fmt.Sprint(file, i) // publish takes it away
		if err := os.Link(file, link); err != nil {
			return nil, errs.E("image.base", errs.IO, "", err)
		}
		config.Reference = ref
		img, err := s.publish(config, link)
		if err != nil {
			return nil, err
		}
		made = append(made, img)
	}
	return made, nil
}

// unneeded is left out of what is installed: people read manuals elsewhere.
// The directories of manual pages stay, because packages such as the JDK make links in them.
var unneeded = []string{
	"force-unsafe-io", "path-exclude=/usr/share/man/*", "path-exclude=/usr/share/info/*", "path-exclude=/usr/share/locale/*",
	"path-exclude=/usr/share/doc/*", "path-include=/usr/share/doc/*/copyright", "path-include=/usr/share/man/man[1-9]",
}

// debootstrap installs the packages of all recipes, one recipe after the other,
// and archives the root after each that has names.
func debootstrap(ctx context.Context, work string, all []recipe, mirrors Mirrors, progress Progress) error {
	if os.Geteuid() != 0 {
		return errs.E("image.base", errs.Permission, "building images requires root", nil)
	}
	program, err := exec.LookPath("mmdebstrap")
	if err != nil {
		return errs.E("image.base", errs.Unsupported, "mmdebstrap is not installed", nil).WithHint("apt-get install mmdebstrap")
	}
	apt, err := readHostApt(ctx, "/etc")
	if err != nil {
		return err
	}
	options := filepath.Join(work, "download.conf") // a file, because other users can read arguments
	if err := errors.Join(mirrors.writeSetup(work), apt.writeImageFiles(work, mirrors.Apt), os.WriteFile(options, []byte(apt.downloadOptions()), 0o600)); err != nil {
		return errs.E("image.base", errs.IO, "", err)
	}
	args := []string{"--variant=minbase", "--format=null", "--aptopt=" + options, "--include=" + strings.Join(all[0].packages, ",")}
	for _, o := range unneeded {
		args = append(args, "--dpkgopt="+o)
	}
	for i, r := range all {
		if i > 0 && len(r.packages) > 0 {
			args = append(args, "--customize-hook="+aptInstall+strings.Join(r.packages, " "))
		}
		if r.hook != "" {
			args = append(args, "--customize-hook="+r.hook)
		}
		if len(r.refs) == 0 {
			continue
		}
		args = append(args, "--customize-hook="+archiveHook(tree(i)))
	}
	root, err := os.MkdirTemp("", "agentdrive-base-")
	if err != nil {
		return errs.E("image.base", errs.IO, "", err)
	}
	defer os.RemoveAll(root)
	// The installation writes many small files: in memory, where there is
	// enough, it takes a fraction of the time. The mount is seen by the command
	// alone and goes with it.
	const start = `[ "$(awk '/^MemAvailable/ {print int($2/1048576)}' /proc/meminfo)" -lt 4 ] || ` +
		`mount -t tmpfs -o mode=0755 tmpfs "$TMPDIR"; chmod 0755 "$TMPDIR"; exec "$@"`
	args = append([]string{"-c", start, "sh", program}, append(append(args, apt.suite, "-"), apt.sources...)...)
	cmd := exec.CommandContext(ctx, "sh", args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) } // it cleans up
	cmd.Env = append(os.Environ(), "AGENTDRIVE_OUT="+work, "TMPDIR="+root, "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C")
	return follow(cmd, progress)
}

// archiveHook writes the root to a file in the work directory.
func archiveHook(name string) string {
	return `tar --one-file-system --numeric-owner --xattrs -cf "$AGENTDRIVE_OUT/` + name + `" -C "$1" ` +
		`--exclude=./proc --exclude=./sys --exclude=./dev ` + // the host's; a sandbox gets its own
		`--exclude='./var/lib/apt/lists/*' --exclude='./var/cache/apt/*' --exclude='./tmp/*' ` + swapAptFiles
}

// keptLines of a program's output explain its failure.
const keptLines = 20

// follow runs cmd and tells its notes as progress.
func follow(cmd *exec.Cmd, progress Progress) error {
	out, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return errs.E("image.base", errs.IO, "", err)
	}
	var last []string
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if note, ok := strings.CutPrefix(lines.Text(), "I: "); ok && !strings.HasPrefix(note, "running --customize-hook") {
			say(progress, note)
		}
		last = append(last, lines.Text())
		last = last[max(0, len(last)-keptLines):]
	}
	if err := errors.Join(lines.Err(), cmd.Wait()); err != nil {
		return errs.E("image.base", errs.IO, strings.Join(last, "\n"), err).
			WithHint("the host's own apt must work: try apt-get update")
	}
	return nil
}
