// Package builder builds images with buildah inside an oci.Toolbox. See
// controlplane/internal/service/build/DESIGN.md.
//
// This package is not a supported API.
package builder

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder/buildstep"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/internal/toolchain"
	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/errs"
)

// Builder implements node.Builder.
type Builder struct {
	Dir      string // for layer caches, on the same filesystem as Images
	Images   *image.Store
	Runtime  *oci.Runtime
	Settings *Settings
	// Fetch, if set, brings a base image into Images, or returns errs.NotExist.
	Fetch func(ctx context.Context, ref string) error
	// ShareBases reports whether an image may be stored as its differences from its base,
	// which earlier releases cannot read. nil means never.
	ShareBases func(ctx context.Context) bool

	cachesInUse sync.Map // by directory
}

const (
	resultName = "localhost/result"
	keptTags   = 5 // of each image, besides latest and those in use
	maxOutput  = 4 << 20
	helperFile = "/etc/platform/" + buildstep.Command // in the toolbox
)

// Build implements node.Builder.
func (b *Builder) Build(ctx context.Context, in node.Build) error {
	for _, program := range []string{"buildah", "mkfs.erofs", "mkfs.ext4"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("%s is not installed on the server; run apt-get install buildah erofs-utils e2fsprogs there", program)
		}
	}
	dir := b.takeCache(in.Workspace)
	defer b.cachesInUse.Delete(dir)
	disk, err := prepareCache(ctx, dir, b.Settings.disk)
	if err != nil {
		return fmt.Errorf("prepare the layer cache: %w", err)
	}
	defer evictCache(disk)
	out := output{file: filepath.Join(dir, "image.erofs"), diff: filepath.Join(dir, "diff.erofs")}
	newBase := filepath.Join(dir, "base.erofs")
	defer os.Remove(out.file)
	defer os.Remove(out.diff)
	defer os.Remove(newBase)
	err = b.Runtime.WithToolbox(ctx, b.toolbox(disk), func(box *oci.Toolbox) (err error) {
		j := &job{Build: in, box: box, images: b.Images, settings: b.Settings, fetch: b.Fetch, stored: map[string]string{}}
		if err = j.build(ctx); err == nil {
			fmt.Fprintln(j.Log, "Writing image", j.Image)
			out.config, err = j.export(ctx, resultName, out.file)
		}
		if err == nil && j.base != "" && b.ShareBases != nil && b.ShareBases(ctx) {
			if err := j.shareBase(ctx, &out, newBase); err != nil && ctx.Err() == nil {
				fmt.Fprintln(j.Log, unsharedWarning, err)
			}
		}
		return err
	})
	if _, userError := errors.AsType[projectError](err); err != nil && !userError && ctx.Err() == nil {
		os.Remove(disk) // a damaged cache must not fail the next build too
	}
	if err := errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	return b.publish(ctx, in, out)
}

// output is a finished image, as a complete EROFS file.
type output struct {
	config        *v1.ConfigFile
	file          string
	diff          string // the differences of file from base
	base, baseKey string // see image.Store.AddOnBase; "" if it is to share nothing
}

const unsharedWarning = "Warning: the image cannot share its base, so it is stored in full:"

// store falls back to the complete file, for example if the base was removed during the build.
func (b *Builder) store(ctx context.Context, ref string, out output, log io.Writer) error {
	if out.base != "" {
		_, err := b.Images.AddOnBase(ctx, ref, out.config, out.diff, out.base, out.baseKey)
		if err == nil || ctx.Err() != nil {
			return err
		}
		fmt.Fprintln(log, unsharedWarning, err)
	}
	_, err := b.Images.Add(ref, out.config, out.file)
	return err
}

// projectError is a failure caused by the project rather than the builder.
type projectError struct{ error }

// RemoveImage implements node.Builder.
func (b *Builder) RemoveImage(workspace, ref string) error {
	return b.Images.RemoveUnused(node.PrivateImage(workspace, ref))
}

func (b *Builder) toolbox(disk string) oci.ToolboxConfig {
	files := map[string]string{
		"/etc/passwd": "root:x:0:0::/run:/bin/sh\n", "/etc/group": "root:x:0:\n",
		systemBundle: b.Settings.files[bundleName], helperFile: "",
		// buildah may load only the layouts that we prepare, and pulls nothing itself.
		"/etc/containers/policy.json": `{"default": [{"type": "reject"}], "transports": {
			"oci": {"/input/base": [{"type": "insecureAcceptAnything"}]},
			"containers-storage": {"": [{"type": "insecureAcceptAnything"}]}}}`,
		"/etc/containers/registries.conf": "",
		"/etc/containers/storage.conf":    "[storage]\ndriver = 'overlay'\ngraphroot = '/var/storage'\nrunroot = '/run/storage'\n",
		"/etc/containers/containers.conf": "[containers]\ndefault_ulimits = []\ndefault_capabilities = ['" +
			strings.Join(b.Runtime.StepCapabilities(), "', '") + "']\n[engine]\nhelper_binaries_dir = ['/helpers']\n",
		// Where buildah lacks CNI, as in Debian 13, it insists on this program. It never runs it, because steps use the toolbox's network.
		"/helpers/netavark": "#!/bin/sh\nexit 1\n",
	}
	for name, text := range b.Settings.files {
		files[path.Join("/etc/platform", name)] = text
	}
	for name, text := range toolchain.Scripts() {
		files[path.Join("/etc/platform", toolchainDir(), name)] = text
	}
	return oci.ToolboxConfig{Programs: []string{"buildah", "mkfs.erofs", "sh"}, Files: files, Disk: disk, MemoryMiB: int(b.Settings.memory >> 20)}
}

// publish stores the image, moves the tag latest to it and removes old tags.
func (b *Builder) publish(ctx context.Context, in node.Build, out output) error {
	ref := node.PrivateImage(in.Workspace, in.Image)
	if err := b.store(ctx, ref, out, in.Log); err != nil {
		return err
	}
	name, _, _ := strings.Cut(ref, ":")
	if err := b.Images.Tag(ref, name); err != nil {
		return err
	}
	tags, err := b.Images.Images(ctx)
	if err != nil {
		return err
	}
	tags = slices.DeleteFunc(tags, func(i node.Image) bool {
		return !strings.HasPrefix(i.Reference, name+":") || i.Reference == name+":latest"
	})
	slices.SortFunc(tags, func(a, b node.Image) int { return b.Created.Compare(a.Created) })
	for _, old := range tags[min(keptTags, len(tags)):] {
		if slices.Contains(in.Keep, strings.TrimPrefix(old.Reference, node.PrivateImage(in.Workspace, ""))) {
			continue
		}
		if err := b.Images.RemoveUnused(old.Reference); err != nil && !errs.Is(err, errs.Busy) && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	return nil
}

// job is one build in its toolbox.
type job struct {
	node.Build
	box      *oci.Toolbox
	images   *image.Store
	settings *Settings
	fetch    func(context.Context, string) error
	project  *project
	cached   []string          // names of the images in the layer cache
	base     string            // the name among those from which the result descends, or ""
	stored   map[string]string // by such names, the files of the images that came from the store
	written  uint64            // bytes of the EROFS files, which are outside the build's disk
}

// buildahEnv tells buildah that it already is root of a user namespace, and to confine steps
// with chroot alone, as it did up to Debian 12: its pivot_root loses their root in the toolbox.
var buildahEnv = []string{
	"_CONTAINERS_USERNS_CONFIGURED=done", "BUILDAH_ISOLATION=chroot", "BUILDAH_NOPIVOT=true", "CONTAINERS_STORAGE_CONF=/etc/containers/storage.conf",
}

// script runs a constant shell script with arguments and returns its output.
func (j *job) script(ctx context.Context, files []*os.File, text string, args ...string) ([]byte, error) {
	var out boundedBuffer
	err := j.box.Run(ctx, oci.Command{
		Args: append([]string{"sh", "-ec", text, "sh"}, args...), Env: buildahEnv, Stdout: &out, Stderr: j.Log, Files: files,
	})
	return out.buffer.Bytes(), err
}

type boundedBuffer struct{ buffer bytes.Buffer }

func (b *boundedBuffer) Write(p []byte) (int, error) {
	b.buffer.Write(p[:min(len(p), maxOutput-b.buffer.Len())])
	return len(p), nil
}

func (j *job) build(ctx context.Context) (err error) {
	if j.project, err = unpackProject(ctx, j.Source, filepath.Join(j.box.Input, "context"), j.Log); err != nil {
		return projectError{err}
	}
	names, err := j.script(ctx, nil, `buildah rm --all >/dev/null; buildah images --format '{{.Name}}:{{.Tag}}'`)
	if err != nil {
		return fmt.Errorf("open the layer cache: %w", err)
	}
	j.cached = strings.Fields(string(names))
	source, err := os.OpenRoot(filepath.Join(j.box.Input, "context"))
	if err != nil {
		return err
	}
	defer source.Close()
	t := &translation{args: j.project.args, env: j.settings.Env, context: source.FS(), log: j.Log}
	t.load = func(ref string) (string, v1.Config, error) { return j.loadBase(ctx, ref) }
	if err := t.translate(j.project.dockerfile); err != nil {
		return projectError{err}
	}
	j.base = t.base
	if err := os.WriteFile(filepath.Join(j.box.Input, "Dockerfile"), []byte(t.out.String()), 0o644); err != nil {
		return err
	}
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return err
	}
	args := []string{
		"buildah", "build", "--layers", "--force-rm", "--pull=never", "--format=docker", "--tag=" + resultName,
		"--security-opt=seccomp=" + oci.ToolboxSeccomp, "--cap-drop=CAP_SYS_CHROOT",
		fmt.Sprintf("--ulimit=nofile=%d:%[1]d", files.Max), // instead of 1,024
		"--uts=host", // the toolbox's name is in /etc/hosts
		"--volume=/etc/platform:" + node.InsideDir + ":ro", "--file=/input/Dockerfile", "--ignorefile=/dev/null",
	}
	if len(t.files) > 0 {
		if err := t.files.write(filepath.Join(j.box.Input, "heredocs")); err != nil {
			return projectError{err}
		}
		args = append(args, "--build-context="+heredocContext+"=/input/heredocs")
	}
	for name, value := range t.buildArgs {
		args = append(args, "--build-arg="+name+"="+value)
	}
	env := append([]string{"TMPDIR=" + oci.ToolboxState + "/tmp"}, buildahEnv...) // so that cache mounts last as long as the layers
	if err := j.box.Run(ctx, oci.Command{Args: append(args, "/input/context"), Env: env, Stdout: j.Log, Stderr: j.Log, Program: helperFile}); err != nil {
		return projectError{fmt.Errorf("a build step failed: %w; see the build log", err)}
	}
	return nil
}

// pack runs a script that writes file through descriptor 3, with its limit for ulimit -f in $2. The files of a build share
// one limit. The kernel will mount them, so each is written in a new container, in which no build step has run.
func (j *job) pack(ctx context.Context, file, script, source string) ([]byte, error) {
	out, err := os.Create(file)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	if err := out.Chmod(0o666); err != nil { // mkfs.erofs reopens it; its directory is private
		return nil, err
	}
	text, err := j.script(ctx, []*os.File{out}, script, source, fmt.Sprint((j.settings.disk-j.written)/512))
	if err != nil {
		return nil, fmt.Errorf("write the image (limit %d MiB): %w; see the build log", j.settings.disk>>20, err)
	}
	info, err := out.Stat()
	if err != nil {
		return nil, err
	}
	j.written = min(j.written+uint64(info.Size()), j.settings.disk)
	return text, out.Chmod(0o600)
}

// export writes a cached image to file as EROFS.
func (j *job) export(ctx context.Context, name, file string) (*v1.ConfigFile, error) {
	text, err := j.pack(ctx, file, `
		container=$(buildah from --pull=never "$1" 3>&-)
		root=$(buildah mount "$container" 3>&-)
		ulimit -f "$2"
		mkfs.erofs --quiet --exclude-path=`+buildstep.Dir[1:]+` /proc/self/fd/3 "$root" >&2
		buildah inspect --type=image --format='{{.Config}}' "$1" 3>&-`, name)
	if err != nil {
		return nil, err
	}
	var config v1.ConfigFile
	if err := json.Unmarshal(text, &config); err != nil {
		return nil, fmt.Errorf("read the image's configuration: %w", err)
	}
	config.Created.Time = time.Now().UTC()
	config.Config.Env = slices.DeleteFunc(config.Config.Env, func(e string) bool {
		name, value, _ := strings.Cut(e, "=")
		return slices.Contains(j.settings.Env, node.Env{Name: name, Value: value}) // sandboxes get the current settings
	})
	if j.project.command != "" {
		config.Config.Entrypoint, config.Config.Cmd = nil, []string{"/bin/sh", "-c", j.project.command}
	}
	return &config, nil
}
