package job

import (
	"cmp"
	"slices"
)

// restoreUnprinted adds the stored settings that `bl get` does not print, so that
// applying its output does not remove them.
func (in *JobSpec) restoreUnprinted(stored template) {
	in.Runtime.MaxConcurrentTasks = cmp.Or(in.Runtime.MaxConcurrentTasks, stored.Concurrency)
	if in.Drives == nil {
		in.Drives = stored.Drives
	}
	left := slices.Clone(stored.Triggers) // IDs are optional, so equal ones match in order
	for i, t := range in.Triggers {
		at := slices.IndexFunc(left, func(old JobTrigger) bool { return old.is(driveTrigger) && old.ID == t.ID })
		if at < 0 || !t.is(driveTrigger) {
			continue
		}
		if c := &in.Triggers[i].Configuration; c.Drive == "" {
			c.Drive, c.DrivePath = left[at].Configuration.Drive, left[at].Configuration.DrivePath
		}
		left = slices.Delete(left, at, at+1)
	}
}

// renderTriggers always sets enabled, because bl sends a missing one back as false.
func renderTriggers(stored []JobTrigger) []JobTrigger {
	list := slices.Clone(stored)
	for i, t := range list {
		list[i].Enabled = cmp.Or(t.Enabled, new(true))
	}
	return list
}
