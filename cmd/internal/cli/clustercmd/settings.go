//go:build linux

package clustercmd

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/planeflags"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// settings are the flags of `up` that a data directory remembers, by name.
// Defaults are omitted, so that a later version can change them.
type settings map[string]string

// rememberedFlags returns those among the flags of `up`.
func rememberedFlags(in *cli.Input) []*cli.FlagValue {
	names := []string{"no-controlplane", "no-respawn", "log-level"}
	var platform planeflags.Options
	for _, f := range slices.Concat(platform.APIFlags(), platform.EdgeFlags()) {
		names = append(names, f.Name)
	}
	return slices.DeleteFunc(slices.Clone(in.Flags), func(f *cli.FlagValue) bool { return !slices.Contains(names, f.Name) })
}

func settingsFile(d cluster.Dir) string { return filepath.Join(string(d), "settings.json") }

func settingsOf(in *cli.Input) settings {
	s := settings{}
	for _, f := range rememberedFlags(in) {
		if v := f.String(); v != f.Default && (f.To.Type != cli.Bool || v == "true") {
			s[f.Name] = v
		}
	}
	return s
}

func (s settings) save(d cluster.Dir) error {
	return atomicfile.WriteJSON(settingsFile(d), s)
}

// loadSettings returns nil for a new directory, or one last used by a version
// that saved no settings.
func loadSettings(d cluster.Dir) (s settings, err error) {
	err = atomicfile.ReadJSON("up", settingsFile(d), &s, "delete the file to return to the default settings")
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	return s, err
}

// restoreSettings fills in saved values for the flags that the user did not set.
func restoreSettings(a *cli.App, in *cli.Input, d cluster.Dir) error {
	saved, err := loadSettings(d)
	if err != nil {
		return err
	}
	var restored []string
	for _, f := range rememberedFlags(in) {
		if v, ok := saved[f.Name]; ok && len(f.Texts) == 0 && !f.FromEnv {
			if err := f.To.Set(f.Name+" in "+settingsFile(d), v); err != nil {
				return err
			}
			restored = append(restored, "--"+f.Name+"="+v)
		}
	}
	if len(restored) > 0 {
		a.Note("using saved settings: %s", strings.Join(restored, " "))
	}
	return nil
}

// checkRunningSettings fails if a flag differs from what the running cluster uses.
// A differing environment variable is only a warning: it may be meant for other commands.
func (o *upOptions) checkRunningSettings(a *cli.App, in *cli.Input, d cluster.Dir) error {
	config, err := cluster.Load(d)
	if err != nil {
		return err
	}
	if want, have := o.groups, max(config.Groups, 1); want != 0 && want != have {
		return errs.E("up", errs.Refused, "the cluster is already running with --groups "+strconv.Itoa(have), nil).
			WithHint("the number of groups is fixed at creation; use another --data directory for a new cluster")
	}
	running, err := loadSettings(d)
	if err != nil {
		return err
	}
	wanted := settingsOf(in)
	for _, f := range rememberedFlags(in) {
		switch {
		case wanted[f.Name] == running[f.Name]:
		case running != nil && len(f.Texts) > 0:
			return errs.E("up", errs.Refused, fmt.Sprintf("cannot change --%s while the cluster is running", f.Name), nil).
				WithHint("run `agentdrive down`, then repeat this command; sandboxes lose their files outside drives")
		default:
			a.Note("warning: --%s was not applied because the cluster is already running", f.Name)
		}
	}
	return nil
}
