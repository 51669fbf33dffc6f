package server

import (
	"context"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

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

// directories returns those of the metadata servers that answer.
func (s *Server) directories(ctx context.Context) []meta.Directory {
	list := []meta.Directory{s.directory}
	for _, hello := range s.greetMembers(ctx) {
		if hello.Server != s.cfg.ID && !hello.Formation.Conflicts(s.cfg.Mux.Formation()) {
			list = append(list, hello.Directory)
		}
	}
	return list
}
