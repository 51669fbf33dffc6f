package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// The host's sources, proxies and auth.conf can have passwords. They serve only to download, and an image
// gets apt files of its own.

// aptInstall starts a hook that installs packages. apt runs outside the root, where the host's mirror lists and keys are.
const aptInstall = `APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" apt-get install --yes --no-install-recommends -o DPkg::Chroot-Directory="$1" `

// swapAptFiles ends the arguments of tar. It leaves out what mmdebstrap has copied from the host, and adds the files of writeImageFiles.
const swapAptFiles = `--exclude=./etc/apt/sources.list --exclude='./etc/apt/sources.list.d/[0-9]*' --exclude=./etc/apt/apt.conf.d/99mmdebstrap ` +
	`. -C "$AGENTDRIVE_OUT/apt" ./` + imageSources + ` ./` + imageOptions

const (
	imageSources = "etc/apt/sources.list.d/system.sources"
	imageOptions = "etc/apt/apt.conf.d/99agentdrive"
)

// hostApt is how this host gets the packages of its release.
type hostApt struct {
	suite    string
	isUbuntu bool
	sources  []string // files
	config   string   // the output of apt-config dump
}

// readHostApt reads the files below etc. Other people's archives are left out if they have names of their own for releases or components.
func readHostApt(ctx context.Context, etc string) (h hostApt, _ error) {
	release, err := os.ReadFile(filepath.Join(etc, "os-release"))
	if err != nil {
		return h, errs.E("image.base", errs.Unsupported, "unknown system", err)
	}
	h.isUbuntu = strings.Contains(string(release), "UBUNTU_CODENAME=")
	for line := range strings.Lines(string(release)) {
		if name, ok := strings.CutPrefix(line, "VERSION_CODENAME="); ok {
			h.suite = strings.Trim(strings.TrimSpace(name), `"`)
		}
	}
	for _, pattern := range []string{"apt/sources.list", "apt/sources.list.d/*.list", "apt/sources.list.d/*.sources"} {
		found, err := filepath.Glob(filepath.Join(etc, pattern))
		if err != nil {
			return h, errs.E("image.base", errs.IO, "", err)
		}
		for _, file := range found {
			text, err := os.ReadFile(file)
			if err != nil {
				return h, errs.E("image.base", errs.IO, "", err)
			}
			words := strings.Fields(string(text))
			if slices.Contains(words, h.suite) && slices.Contains(words, "main") {
				h.sources = append(h.sources, file)
			}
		}
	}
	if h.suite == "" || len(h.sources) == 0 {
		return h, errs.E("image.base", errs.Unsupported, "apt has no sources for this host's release", nil).
			WithHint("build on Debian, or import an image")
	}
	config, err := exec.CommandContext(ctx, "apt-config", "dump").Output()
	if err != nil {
		return h, errs.E("image.base", errs.Unsupported, "apt-config", err)
	}
	h.config = string(config)
	return h, nil
}

// options returns the lines of the host's configuration that have a value and one of the prefixes.
func (h hostApt) options(prefixes ...string) (text string) {
	for line := range strings.Lines(h.config) {
		if !strings.HasSuffix(line, " \"\";\n") && slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(line, p) }) {
			text += line
		}
	}
	return text
}

// harmlessOptions are the only options of the host that stay in an image.
func (h hostApt) harmlessOptions() string { return h.options("Acquire::Check-", "Acquire::Retries") }

// downloadOptions say how the host reaches its archives.
func (h hostApt) downloadOptions() string {
	return h.harmlessOptions() + h.options("Acquire::http::", "Acquire::https::") +
		"Dir::Etc::netrc \"/etc/apt/auth.conf\";\nDir::Etc::netrcparts \"/etc/apt/auth.conf.d\";\n"
}

// sourcesForImage names the distribution's public archives, or else only the operator's mirror.
func (h hostApt) sourcesForImage(mirror string) string {
	vendor, archive, security, components := "debian", "http://deb.debian.org/debian", "http://deb.debian.org/debian-security", "main"
	if h.isUbuntu {
		vendor, archive, components = "ubuntu", "http://archive.ubuntu.com/ubuntu", "main universe"
		if runtime.GOARCH != "amd64" {
			archive = "http://ports.ubuntu.com/ubuntu-ports"
		}
		security = archive
	}
	const stanza = "Types: deb\nURIs: %s\nSuites: %s\nComponents: %s\nSigned-By: /usr/share/keyrings/%s-archive-keyring.gpg\n\n"
	text := fmt.Sprintf(stanza, cmp.Or(mirror, archive), h.suite+" "+h.suite+"-updates", components, vendor)
	if mirror == "" {
		text += fmt.Sprintf(stanza, security, h.suite+"-security", components, vendor)
	}
	return text
}

// writeImageFiles writes the files of swapAptFiles to the work directory.
func (h hostApt) writeImageFiles(work, mirror string) (err error) {
	for name, text := range map[string]string{imageSources: h.sourcesForImage(mirror), imageOptions: h.harmlessOptions()} {
		name = filepath.Join(work, "apt", name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644), os.Chmod(name, 0o644))
	}
	return err
}
