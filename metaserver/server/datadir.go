package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/clock"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/store"
)

// dataDir is a server's directory, with the files that say what it may hold.
type dataDir struct {
	path     string
	reserve  *disk.Reserve
	watchdog disk.Watchdog
	identity meta.Directory
	placed   atomic.Bool // it has placedName

	mu     sync.Mutex // guards marked and the FORMAT file; leaf
	marked meta.ClusterVersion
}

// groupPrefix begins the names of the groups' directories.
const groupPrefix = "group-"

// groupDir is the directory of a group inside the server's.
func groupDir(id uint32) string { return fmt.Sprint(groupPrefix, id) }

func hasGroup(dir string, id uint32) bool {
	_, err := os.Stat(filepath.Join(dir, groupDir(id)))
	return !errors.Is(err, fs.ErrNotExist)
}

// markVersion records in the directory's FORMAT file that it may hold data of
// the given cluster version.
func (d *dataDir) markVersion(version meta.ClusterVersion) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if version <= d.marked {
		return nil
	}
	n, err := readFormat(d.path)
	if errs.Is(err, errs.Corrupt) || err == nil && n < formatOf(version) {
		err = writeFormat(d.path, formatOf(version))
	}
	if err == nil {
		d.marked = version
	}
	return err
}

func (d *dataDir) markPlaced() error {
	if d.placed.Load() {
		return nil
	}
	if err := d.markVersion(meta.GateGroupLayout); err != nil {
		return err
	}
	err := store.WriteFileAtomic(filepath.Join(d.path, placedName), []byte("the cluster decides which drive groups this server holds\n"))
	d.placed.Store(err == nil)
	return err
}

// identifyDirectory tells a data directory from its copies, by a file that is written
// once. A copy keeps the file's time of modification, but not that of creation. A snapshot of
// the disk keeps both, but is another device.
func identifyDirectory(dir string) (meta.Directory, error) {
	var st unix.Statx_t
	name := filepath.Join(dir, groupDir(0), "IDENTITY")
	if err := unix.Statx(unix.AT_FDCWD, name, 0, unix.STATX_BTIME|unix.STATX_MTIME|unix.STATX_INO, &st); err != nil {
		return meta.Directory{}, errs.E("metaserver.open", errs.IO, name, err)
	}
	device := disk.Identity(name)
	if st.Mask&unix.STATX_BTIME == 0 || st.Btime.Sec == 0 {
		return meta.Directory{ID: st.Ino, Device: device}, nil
	}
	created, modified := time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)), time.Unix(st.Mtime.Sec, int64(st.Mtime.Nsec))
	return meta.Directory{ID: uint64(created.UnixNano()), Copied: modified.Before(created), Device: device}, nil
}

// checkReplicas refuses a directory with the wrong groups, unless the layout decides
// which it holds. It reports whether that is so.
func checkReplicas(cfg *Config) (placed bool, err error) {
	if err := os.RemoveAll(filepath.Join(cfg.Dir, deletedName)); err != nil {
		return false, errs.E("metaserver.open", errs.IO, "", err)
	}
	if _, err := os.Stat(filepath.Join(cfg.Dir, placedName)); err == nil {
		return true, checkJoined(cfg, 0)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return false, errs.E("metaserver.open", errs.IO, "", err)
	}
	if err := checkGroups(cfg.Dir, cfg.Groups); err != nil {
		return false, err
	}
	return false, checkJoined(cfg, cfg.Groups)
}

// checkGroups refuses a directory that holds more groups than the server was
// asked to run: their drives would have no server. Groups beyond those of the
// cluster's record are empty and do no harm; a first start that was cut short
// leaves fewer directories than groups.
func checkGroups(dir string, want uint32) error {
	entries, err := os.ReadDir(dir)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return errs.E("metaserver.open", errs.IO, dir, err)
	}
	highest := uint64(0)
	for _, e := range entries {
		if n, ok := strings.CutPrefix(e.Name(), groupPrefix); ok {
			if id, err := strconv.ParseUint(n, 10, 32); err == nil {
				highest = max(highest, id)
			}
		}
	}
	if highest > uint64(want) {
		return errs.E("metaserver.open", errs.Refused, fmt.Sprintf("%s was formed with %d drive groups, not %d", dir, highest, want), nil).
			WithHint(fmt.Sprintf("start it with --groups %d", highest))
	}
	return nil
}

// checkJoined refuses to start a server that has joined and lost a group since. It
// would vote without remembering its votes.
func checkJoined(cfg *Config, groups uint32) error {
	for id := uint32(0); cfg.Join == Joined && id <= groups; id++ {
		// Missing groups at the end are being added, and start with a check of their terms.
		if !hasGroup(cfg.Dir, id) && (id <= 1 || hasGroup(cfg.Dir, id+1)) {
			return errs.E("metaserver.open", errs.Refused, fmt.Sprintf("%s has lost group %d", cfg.Dir, id), nil).
				WithHint(fmt.Sprintf("run `agentdrive server remove metaserver-%d`, "+
					"then start this server with --join, a new --id and an empty --data directory", cfg.ID))
		}
	}
	return nil
}

// format is the format of a new directory, and the oldest that is read. It rises
// with the cluster version: see formatOf. Format 1 had no FORMAT file and was
// never released.
const format = 2

// formatOf returns the format of a directory that may hold log entries and
// records of a cluster version.
func formatOf(version meta.ClusterVersion) uint64 { return format + uint64(version-meta.ClusterV1) }

// readFormat returns fs.ErrNotExist, wrapped, for a directory without formatFile.
func readFormat(dir string) (uint64, error) {
	name := filepath.Join(dir, formatFile)
	b, err := os.ReadFile(name)
	if err != nil {
		return 0, errs.E("metaserver.open", errs.IO, name, err)
	}
	n, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 32)
	if err != nil {
		return 0, errs.E("metaserver.open", errs.Corrupt, fmt.Sprintf("%s does not hold a number", name), nil)
	}
	return n, nil
}

func writeFormat(dir string, n uint64) error {
	return store.WriteFileAtomic(filepath.Join(dir, formatFile), fmt.Appendf(nil, "%d\n", n))
}

// formatFile names the file with the number of the format.
const formatFile = "FORMAT"

// checkFormat refuses a directory that another version of this program wrote,
// before anything in it is read, and marks an empty one. errs.Version,
// errs.Corrupt, errs.IO.
func checkFormat(dir string) error {
	n, err := readFormat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return markFormat(dir)
	} else if err == nil && (n < format || n > formatOf(meta.MaxClusterVersion)) {
		return wrongFormat(dir, n)
	}
	return err
}

func wrongFormat(dir string, n uint64) error {
	hint := "use the version of this program that wrote it, or an empty --data directory"
	if n > format {
		hint = "upgrade this program to the version that wrote it"
	}
	return errs.E("metaserver.open", errs.Version, fmt.Sprintf("%s is of format %d, this program reads formats %d to %d",
		dir, n, format, formatOf(meta.MaxClusterVersion)), nil).WithHint(hint)
}

// markFormat writes the file into a directory without groups.
func markFormat(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return errs.E("metaserver.open", errs.IO, dir, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errs.E("metaserver.open", errs.IO, dir, err)
	}
	for _, e := range entries {
		if e.IsDir() && strings.HasPrefix(e.Name(), groupPrefix) {
			return wrongFormat(dir, 1)
		}
	}
	return writeFormat(dir, format)
}

// spaceInterval is the time between two measurements of the metadata disk.
const spaceInterval = 250 * time.Millisecond

// watchSpace keeps the reserve up to date and logs its changes.
func (d *dataDir) watchSpace(ctx context.Context, log *slog.Logger) {
	var wasLow, wasFull, failing bool
	for {
		err := d.reserve.Refresh()
		if err != nil && !failing {
			log.Warn("cannot maintain the disk reserve", "err", err)
		}
		low, full := d.reserve.Low(), d.reserve.Full()
		switch {
		case low == wasLow && full == wasFull:
		case full:
			log.Error("disk full: this server waits until space is freed", "dir", d.path)
		case low:
			log.Warn("disk nearly full: this server refuses new data and still deletes", "dir", d.path)
		default:
			log.Info("the disk has space again", "dir", d.path)
		}
		wasLow, wasFull, failing = low, full, err != nil
		select {
		case <-time.After(clock.UntilTick(time.Now(), spaceInterval)):
		case <-ctx.Done():
			return
		}
	}
}
