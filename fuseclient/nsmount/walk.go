package nsmount

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// walk is a way from the root of a space to a directory.
type walk struct {
	dirs []step
	made []made // directories made on the way, all below one another
}

// step is a directory on the way.
type step struct {
	fd       int // O_PATH
	name     string
	mount    uint64
	device   string
	ino      uint64
	mode     uint16
	uid, gid uint32
}

type made struct {
	above int // descriptor, of a step
	name  string
}

func (w *walk) top() step { return w.dirs[len(w.dirs)-1] }

// above is the directory that holds the last one. There is one: a walk that
// ends at the root fails.
func (w *walk) above() step { return w.dirs[len(w.dirs)-2] }

// close lets go of all directories.
func (w *walk) close() error {
	var all []error
	for _, d := range w.dirs[1:] { // the first is the space's
		all = append(all, unix.Close(d.fd))
	}
	w.dirs, w.made = w.dirs[:1], nil
	return errors.Join(all...)
}

// unmake removes the directories that were made, if they are still empty: a
// folder where a drive should be would take writes that belong to the drive.
func (w *walk) unmake() {
	for i := len(w.made) - 1; i >= 0; i-- {
		if unix.Unlinkat(w.made[i].above, w.made[i].name, unix.AT_REMOVEDIR) != nil {
			return // somebody uses it already
		}
	}
}

// unmount takes away what is mounted at the end of the way. The calling thread
// is in the namespace. The path is that of the directory above, so that nothing
// is asked of the file system itself.
func (w *walk) unmount() error {
	if err := unix.Fchdir(w.above().fd); err != nil {
		return errs.E("nsmount.unmount", errs.IO, "", err)
	}
	if err := unix.Unmount(w.top().name, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
		return errs.E("nsmount.unmount", errs.IO, w.top().name, err)
	}
	return nil
}

// maxLinks is the kernel's limit of symbolic links in one resolution.
const maxLinks = 40

// walk goes to path. The walk returned is to be closed, also after an error.
// errInside: it would lead into a file system that is served here.
func (s *Space) walk(path string, make bool) (*walk, error) {
	const op = "nsmount.walk"
	w := &walk{dirs: []step{{fd: s.at}}}
	root, err := look(s.at, "/")
	if err != nil {
		return w, err
	}
	w.dirs[0] = root
	todo := strings.Split(path, "/")
	for links := 0; len(todo) > 0; {
		name := todo[0]
		todo = todo[1:]
		switch name {
		case "", ".":
			continue
		case "..":
			if len(w.dirs) > 1 {
				err := unix.Close(w.top().fd)
				w.dirs, w.made = w.dirs[:len(w.dirs)-1], nil
				if err != nil {
					return w, errs.E(op, errs.IO, path, err)
				}
			}
			continue
		}
		if s.inside.Served(w.top().device) {
			return w, errInside
		}
		next, err := s.enter(w, name, make)
		if err != nil {
			return w, err
		}
		switch next.mode & unix.S_IFMT {
		case unix.S_IFDIR:
			w.dirs = append(w.dirs, next)
			continue
		case unix.S_IFLNK:
		default:
			return w, errors.Join(errs.E(op, errs.NotDir, path+": "+name+" is not a directory", nil), unix.Close(next.fd))
		}
		target, err := readlink(next.fd)
		if err := errors.Join(err, unix.Close(next.fd)); err != nil {
			return w, errs.E(op, errs.IO, path, err)
		}
		if links++; links > maxLinks {
			return w, errs.E(op, errs.Loop, path, nil)
		}
		if strings.HasPrefix(target, "/") {
			if err := w.close(); err != nil {
				return w, errs.E(op, errs.IO, path, err)
			}
		}
		todo = append(strings.Split(target, "/"), todo...)
	}
	if len(w.dirs) < 2 {
		return w, errs.E(op, errs.Invalid, path+" is the root directory", nil)
	}
	return w, nil
}

// enter opens name in the last directory, making it if asked to.
func (s *Space) enter(w *walk, name string, make bool) (step, error) {
	const op = "nsmount.walk"
	open := func() (int, error) {
		return unix.Openat(w.top().fd, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	}
	fd, err := open()
	if errors.Is(err, unix.ENOENT) && make {
		if err := s.mkdir(w, name); err != nil {
			return step{}, err
		}
		fd, err = open()
	}
	switch {
	case errors.Is(err, unix.ENOENT):
		return step{}, errs.E(op, errs.NotExist, name, err)
	case errors.Is(err, unix.ENAMETOOLONG):
		return step{}, errs.E(op, errs.NameTooLong, name, err)
	case err != nil:
		return step{}, errs.E(op, errs.IO, name, err)
	}
	st, err := look(fd, name)
	if err != nil {
		return step{}, errors.Join(err, unix.Close(fd))
	}
	return st, nil
}

// mkdir makes a directory in the last one. The calling thread is to end.
func (s *Space) mkdir(w *walk, name string) error {
	above := w.top()
	if s.helps { // the kernel may have cached a previous owner
		var st unix.Stat_t
		if err := unix.Fstatat(above.fd, "", &st, unix.AT_EMPTY_PATH); err != nil {
			return errs.E("nsmount.mkdir", errs.IO, above.name, err)
		}
		above.uid, above.gid = st.Uid, st.Gid
	}
	uid, gid := above.uid, above.gid
	if !s.uids.knows(uid) || !s.gids.knows(gid) {
		uid, gid = s.uids.root(), s.gids.root()
	}
	// Without root's id the thread has no more rights on files than that user.
	if err := errors.Join(unix.Setfsgid(int(gid)), unix.Setfsuid(int(uid))); err != nil {
		return errs.E("nsmount.mkdir", errs.IO, name, err)
	}
	err := unix.Mkdirat(above.fd, name, 0o755)
	back := errors.Join(unix.Setfsuid(0), unix.Setfsgid(0))
	switch {
	case back != nil:
		return errs.E("nsmount.mkdir", errs.IO, name, back)
	case errors.Is(err, unix.EEXIST):
		return nil
	case errors.Is(err, unix.EROFS):
		return errs.E("nsmount.mkdir", errs.ReadOnly, "the mount point "+name+" is missing and cannot be created", err).
			WithHint("create that directory through a writable mount, then mount again")
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return errs.E("nsmount.mkdir", errs.Access, "cannot create the mount point "+name, err)
	case err != nil:
		return errs.E("nsmount.mkdir", errs.IO, "cannot create the mount point "+name, err)
	}
	w.made = append(w.made, made{above.fd, name})
	return nil
}

// look describes a directory without asking its file system's server.
func look(fd int, name string) (step, error) {
	var st unix.Statx_t
	flags := unix.AT_EMPTY_PATH | unix.AT_STATX_DONT_SYNC | unix.AT_SYMLINK_NOFOLLOW
	err := unix.Statx(fd, "", flags, unix.STATX_TYPE|unix.STATX_INO|unix.STATX_MODE|unix.STATX_UID|unix.STATX_GID|unix.STATX_MNT_ID, &st)
	if errors.Is(err, unix.EACCES) {
		// The root of a FUSE file system of the sandbox's users: it tells others where
		// it is, if they ask for nothing else.
		err = unix.Statx(fd, "", flags, 0, &st)
		st.Mode = unix.S_IFDIR
	}
	if err != nil {
		return step{}, errs.E("nsmount.walk", errs.IO, name, err)
	}
	return step{
		fd: fd, name: name, mount: st.Mnt_id, device: fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor),
		ino: st.Ino, mode: st.Mode, uid: st.Uid, gid: st.Gid,
	}, nil
}

func readlink(fd int) (string, error) {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(fd, "", buf)
	return string(buf[:max(n, 0)]), err
}
