// Package hostconfig reads and edits the environment files of the systemd units. `agentdrive setup`
// writes them, and commands find the host's cluster in them.
package hostconfig

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// Dir is a directory of environment files.
type Dir string

// System is the directory that the units read.
const System Dir = "/etc/agentdrive"

// ForCommands returns System, unless IGNORE_AGENTDRIVE_SETUP is set, as the tests do to stay away from the host's cluster.
// That variable lacks the usual prefix, because the tests also run earlier releases, which would refuse it.
func ForCommands() Dir {
	if os.Getenv("IGNORE_AGENTDRIVE_SETUP") != "" {
		return ""
	}
	return System
}

// DataRoot has the data directories of the units, unless their files name others.
const DataRoot = "/var/lib/agentdrive"

// Names of files, besides those of the two kinds of server.
const (
	Client       = "client" // for commands, mounts and their shutdown unit
	ControlPlane = "controlplane"
)

const prefix = "AGENTDRIVE_"

// Settings has variables by their names without the prefix, such as "LISTEN".
type Settings map[string]string

// File returns the path of an environment file.
func (d Dir) File(name string) string { return filepath.Join(string(d), name+".env") }

// lines returns none for a missing file.
func (d Dir) lines(name string) ([]string, error) {
	text, err := os.ReadFile(d.File(name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.E("", errs.IO, "", err)
	}
	return slices.Collect(strings.Lines(strings.TrimPrefix(string(text), "\ufeff"))), nil
}

// parse returns the name "" for a comment, and for another program's variable.
func parse(line string) (name, value string) {
	assignment, ours := strings.CutPrefix(strings.TrimSpace(line), prefix)
	name, value, assigns := strings.Cut(assignment, "=")
	if !ours || !assigns {
		return "", ""
	}
	return strings.TrimSpace(name), strings.Trim(strings.TrimSpace(value), `"'`)
}

// Read returns the settings in a file, which need not exist.
func (d Dir) Read(name string) (Settings, error) {
	lines, err := d.lines(name)
	settings := Settings{}
	for _, line := range lines {
		if name, value := parse(line); name != "" {
			settings[name] = value
		}
	}
	return settings, err
}

// Update sets variables, and removes those whose value is empty. It keeps all other lines, and the file's mode.
func (d Dir) Update(name string, settings Settings) error {
	lines, err := d.lines(name)
	if err != nil {
		return err
	}
	var text strings.Builder
	missing := maps.Clone(settings)
	for _, line := range lines {
		variable, old := parse(line)
		if value, set := settings[variable]; !set || value == old {
			text.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		} else {
			text.WriteString(format(variable, value))
		}
		delete(missing, variable)
	}
	for _, variable := range slices.Sorted(maps.Keys(missing)) {
		text.WriteString(format(variable, settings[variable]))
	}
	if text.String() == strings.Join(lines, "") {
		return nil
	}
	return replace(d.File(name), text.String())
}

func format(variable, value string) string {
	switch {
	case value == "":
		return ""
	case strings.Contains(value, " "):
		value = `"` + value + `"`
	}
	return prefix + variable + "=" + value + "\n"
}

// replace writes through a link, and keeps the mode, because the file may hold credentials for S3.
func replace(file, text string) error {
	mode := fs.FileMode(0o644)
	if info, err := os.Stat(file); err == nil {
		mode = info.Mode().Perm()
	}
	if target, err := filepath.EvalSymlinks(file); err == nil {
		file = target
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return errs.E("", errs.IO, "", err)
	}
	if err := atomicfile.Write(file, []byte(text)); err != nil {
		return err
	}
	return os.Chmod(file, mode)
}
