package state

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// HasSharedPages reports whether a drive is set to shared pages.
func HasSharedPages(v kv.View, drive meta.DriveID) (bool, error) {
	settings, err := SettingsOf(v, drive)
	return settings.SharedPages, err
}

// checkLock refuses a meta.SharedPagesLock on a drive without the setting.
func checkLock(v kv.View, drive meta.DriveID, l meta.FileLock) (meta.Result, error) {
	if l.SharesPages() {
		if on, err := HasSharedPages(v, drive); err != nil {
			return nil, err
		} else if !on {
			return nil, errs.E("lock.set", errs.Unsupported, "the drive is not set to shared pages", nil)
		}
	}
	return &meta.EmptyResult{}, nil
}
