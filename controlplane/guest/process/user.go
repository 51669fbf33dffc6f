package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// User runs commands in place of the user of this program.
type User struct {
	Name   string // "" for a number that has none
	Home   string // "" when Name is
	UID    uint32
	GID    uint32
	Groups []uint32 // beside GID
}

// FindUser finds who a Dockerfile's USER means: "app", "1000", "app:staff" or
// "1000:50", by this system's /etc/passwd and /etc/group. Numbers need no entry
// there; "" is nil, the user of this program. errs.NotExist for a name that is
// not there.
func FindUser(text string) (*User, error) {
	name, group, hasGroup := strings.Cut(text, ":")
	if name == "" && !hasGroup {
		return nil, nil
	}
	u := &User{}
	entry, err := user.Lookup(name)
	if id, notNumber := strconv.ParseUint(name, 10, 31); notNumber == nil {
		u.UID = uint32(id)
		entry, err = user.LookupId(name)
		if err != nil { // nobody by that number: it has no name, and root's group
			entry, err = nil, nil
		}
	}
	if err != nil {
		return nil, unknown(text, err)
	}
	if entry != nil {
		if err := u.fill(entry); err != nil {
			return nil, unknown(text, err)
		}
	}
	if !hasGroup {
		return u, nil
	}
	if g, err := user.LookupGroup(group); err == nil {
		group = g.Gid
	}
	id, err := strconv.ParseUint(group, 10, 31)
	if err != nil {
		return nil, errs.E("process.user", errs.NotExist, fmt.Sprintf("the image has no group '%s'", group), nil).
			WithHint("add it to the image's /etc/group, or use a GID below 2147483648")
	}
	u.GID, u.Groups = uint32(id), nil // as Docker: who names a group gets no other
	return u, nil
}

func unknown(text string, err error) error {
	return errs.E("process.user", errs.NotExist, fmt.Sprintf("the image has no user '%s'", text), err).
		WithHint("add it to the image's /etc/passwd, or use a UID below 2147483648")
}

// fill takes over what the system knows of a user.
func (u *User) fill(entry *user.User) error {
	u.Name, u.Home = entry.Username, entry.HomeDir
	groups, err := entry.GroupIds()
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a small image has no /etc/group
		return err
	}
	for i, text := range append([]string{entry.Uid, entry.Gid}, groups...) {
		id, err := strconv.ParseUint(text, 10, 32)
		switch {
		case err != nil:
			return err
		case i == 0:
			u.UID = uint32(id)
		case i == 1:
			u.GID = uint32(id)
		case uint32(id) != u.GID:
			u.Groups = append(u.Groups, uint32(id))
		}
	}
	return nil
}

// Command returns a command that runs as u, with the environment of its login.
func (u *User) Command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), u.environment()...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: u.credential()}
	return cmd
}

// credential is nil for nil.
func (u *User) credential() *syscall.Credential {
	if u == nil {
		return nil
	}
	return &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
}

// environment is what the user's login would set.
func (u *User) environment() []string {
	if u == nil || u.Name == "" {
		return nil
	}
	env := []string{"USER=" + u.Name, "LOGNAME=" + u.Name}
	home := os.Getenv("HOME")
	if home == "" || home == "/root" || home == node.BaseHome && !u.MayWrite(home) { // otherwise the image or sandbox chose it
		env = append(env, "HOME="+u.Home)
	}
	return env
}

// MayWrite reports whether the mode of a directory lets u create files in it.
func (u *User) MayWrite(dir string) bool {
	var stat syscall.Stat_t
	if u.UID == 0 || syscall.Stat(dir, &stat) != nil { // root can make a missing one
		return u.UID == 0
	}
	inGroup := stat.Gid == u.GID || slices.Contains(u.Groups, stat.Gid)
	return stat.Uid == u.UID || inGroup && stat.Mode&0o020 != 0 || stat.Mode&0o002 != 0
}

// own makes a pipe the user's, so that a command can open /dev/stdout.
func (u *User) own(pipe *os.File) error {
	if u == nil {
		return nil
	}
	return pipe.Chown(int(u.UID), int(u.GID))
}
