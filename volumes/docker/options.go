package docker

import (
	"cmp"
	"maps"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Options are those of `docker volume create -o`.
type Options struct {
	Drive     string         `json:"drive,omitempty"` // DRIVE or DRIVE@SNAPSHOT to mount
	Fork      string         `json:"fork,omitempty"`  // the same, to fork
	Keep      bool           `json:"keep,omitempty"`  // the fork outlives the volume
	Path      string         `json:"path"`
	Mode      meta.MountMode `json:"mode,omitempty"`
	UID       uint32         `json:"uid,omitempty"` // shown as the owner of root's files
	GID       uint32         `json:"gid,omitempty"`
	ACL       bool           `json:"acl,omitempty"`
	NoInotify bool           `json:"no_inotify,omitempty"`
}

// source returns the drive or snapshot that the user has named.
func (o Options) source() string { return cmp.Or(o.Drive, o.Fork) }

// csiNames has the options that the CSI driver spells differently from the command line.
var csiNames = map[string]string{"drivepath": "path", "ro": "read-only"}

func invalid(message, hint string) error {
	return errs.E("", errs.Invalid, message, nil).WithHint(hint)
}

func parseOptions(volume string, given map[string]string) (Options, error) {
	o := Options{Path: "/"}
	seen := map[string]bool{}
	for _, key := range slices.Sorted(maps.Keys(given)) {
		name := strings.ToLower(key)
		name = cmp.Or(csiNames[name], name)
		if seen[name] {
			return o, invalid("the option "+name+" is given twice", "remove "+key)
		}
		seen[name] = true
		if err := o.set(name, given[key]); err != nil {
			return o, err
		}
	}
	switch {
	case o.source() == "":
		return o, invalid("volume "+volume+" names no drive", "create it with -o drive=DRIVE, or with -o fork=DRIVE for a copy of its own")
	case o.Drive != "" && o.Fork != "":
		return o, invalid("the options drive and fork exclude each other", "use drive to share a drive, or fork for a copy, which is named after the volume")
	case o.Fork == "" && seen["keep"]:
		return o, invalid("the option keep is only for forks", "remove it; a drive always outlives its volume")
	case o.Fork != "" && !seen["keep"] && isAnonymous(volume):
		return o, invalid("the fork of an anonymous volume could be deleted with its container, before you have seen its changes",
			"name the volume, or add the option keep=true to keep the fork, or keep=false to discard it")
	}
	drive, snapshot, atSnapshot := meta.SplitSnapshot(o.source())
	if err := meta.CheckDriveName(drive); err != nil {
		return o, err
	} else if meta.IsHiddenDrive(drive) {
		return o, invalid("drive names of this form are reserved for block volumes", "choose one from `agentdrive drive list`")
	} else if !atSnapshot {
		return o, nil
	}
	if o.Drive != "" && o.Mode != meta.ReadOnly && (seen["read-only"] || o.Mode == meta.AppendOnly) {
		return o, invalid("a snapshot is read-only", "use fork="+o.Drive+" for a writable copy")
	} else if o.Drive != "" {
		o.Mode = meta.ReadOnly
	}
	return o, meta.CheckSnapshotName(snapshot)
}

func (o *Options) set(name, value string) (err error) {
	var on bool
	switch name {
	case "drive":
		o.Drive = value
	case "fork":
		o.Fork = value
	case "path":
		if slices.Contains(strings.Split(value, "/"), "..") || strings.ContainsRune(value, 0) || len(value) >= meta.MaxPath {
			return invalid("the option path is not a path in the drive", "write it like path=/src, without ..")
		}
		o.Path = path.Clean("/" + value)
	case "uid":
		o.UID, err = parseID(name, value)
	case "gid":
		o.GID, err = parseID(name, value)
	case "keep":
		o.Keep, err = parseSwitch(name, value)
	case "acl":
		o.ACL, err = parseSwitch(name, value)
	case "noinotify":
		o.NoInotify, err = parseSwitch(name, value)
	case "read-only":
		if on, err = parseSwitch(name, value); on {
			o.Mode = meta.ReadOnly
		}
	case "append-only":
		if on, err = parseSwitch(name, value); on {
			o.Mode = max(o.Mode, meta.AppendOnly) // as on the command line, the stricter mode counts
		}
	default:
		return invalid("unknown option "+strconv.Quote(name), "the options are drive, fork, keep, path, read-only, append-only, uid, gid, acl and noinotify")
	}
	return err
}

// parseSwitch takes an option without a value as true.
func parseSwitch(name, value string) (bool, error) {
	on, err := strconv.ParseBool(cmp.Or(strings.ToLower(value), "true"))
	if err != nil {
		return false, invalid("the option "+name+" is "+strconv.Quote(value), "use true or false")
	}
	return on, nil
}

func parseID(name, value string) (uint32, error) {
	id, err := strconv.ParseUint(value, 10, 32)
	if err != nil || id == math.MaxUint32 {
		return 0, invalid("the option "+name+" is "+strconv.Quote(value), "use a number, such as "+name+"=1000")
	}
	return uint32(id), nil
}

// isAnonymous recognizes the names that Docker and Podman generate.
func isAnonymous(volume string) bool {
	return len(volume) == 64 && strings.Trim(volume, "0123456789abcdef") == ""
}
