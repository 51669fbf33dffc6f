package drivecmd

import (
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/metaserver/meta"
)

// settingFlags returns a flag for each of a drive's meta.Settings. A flag that is given adds its setting to change.
func settingFlags(change *meta.SettingsChange) (flags []cli.Flag) {
	for _, s := range change.To.List() {
		flag := cli.Flag{Name: s.Name, Help: s.Help, NoEnv: true}
		var number *uint64
		var interval *time.Duration
		assign := func() {}
		switch field := s.Value.(type) {
		case *meta.BoolSetting:
			flag.To = cli.BoolVar((*bool)(field))
		case *meta.TextSetting:
			flag.To, flag.Value = cli.StringVar((*string)(field)), "TEXT"
		case *meta.CountSetting:
			flag.To, flag.Value, assign = cli.CountVar(&number), "N", func() { *field = meta.CountSetting(*number) }
		case *meta.SizeSetting:
			flag.To, flag.Value, assign = cli.SizeVar(&number), "SIZE", func() { *field = meta.SizeSetting(*number) }
		case meta.IntervalSetting:
			flag.To, flag.Value, assign = intervalVar(&interval), "TIME", func() { *field.Field = wholeSeconds(*interval) }
		}
		parse := flag.To.Set
		flag.To.Set = func(where, text string) error {
			if err := parse(where, text); err != nil {
				return err
			}
			assign()
			change.Names = append(change.Names, s.Name)
			return nil
		}
		flags = append(flags, flag)
	}
	return flags
}

// wholeSeconds rounds a fraction of the first second up, because 0 means never.
func wholeSeconds(d time.Duration) *meta.Seconds {
	if d > 0 {
		d = max(d, time.Second)
	}
	return new(meta.Seconds(d))
}

func needsClusterKey(change *meta.SettingsChange) bool {
	return slices.ContainsFunc(change.To.List(), func(s meta.Setting) bool { return s.NeedsClusterKey && slices.Contains(change.Names, s.Name) })
}

// describeSettings returns a phrase for each setting that has been changed, or is not at its default.
// The changed values are not taken from settings, because a control plane of release 0.6 reports none.
func describeSettings(settings meta.Settings, change meta.SettingsChange) (phrases []string) {
	changed := change.To.List()
	for i, s := range settings.List() {
		if slices.Contains(change.Names, s.Name) {
			phrases = append(phrases, describeSetting(changed[i]))
		} else if !s.Value.IsDefault() {
			phrases = append(phrases, describeSetting(s))
		}
	}
	return phrases
}

func describeSetting(s meta.Setting) string {
	text := settingText(s.Value)
	switch {
	case s.Name == "shared-pages" && s.Value.IsDefault():
		return "shared pages: only read-only mounts and snapshots"
	case s.Name == "shared-pages":
		return "shared pages: all mounts in sandboxes"
	case s.Name == "pack-after" && text == "none":
		return "small files: not packed"
	case s.Name == "pack-after":
		return "small files: packed after " + text
	}
	return strings.ReplaceAll(s.Name, "-", " ") + ": " + text
}

func settingText(value meta.SettingValue) string {
	switch field := value.(type) {
	case *meta.BoolSetting:
		if *field {
			return "on"
		}
		return "off"
	case *meta.TextSetting:
		if *field != "" {
			return display.QuotePath(string(*field))
		}
	case *meta.CountSetting:
		if *field != 0 {
			return display.Count(uint64(*field))
		}
	case *meta.SizeSetting:
		if *field != 0 {
			return display.Size(uint64(*field))
		}
	case meta.IntervalSetting:
		if d := *field.Field; d != nil && *d != 0 {
			return display.Age(uint64(time.Duration(*d) / time.Second))
		}
	}
	return "none"
}
