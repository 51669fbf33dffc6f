package coherence

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// nobody is the user who is subject to the permissions of directory p.
const nobody = 65534

// permissionParts are the registers of p's permissions. Each is 1 while its permission is denied.
var permissionParts = map[uint32]string{unix.R_OK: "reg/denied-r", unix.W_OK: "reg/denied-w", unix.X_OK: "reg/denied-x"}

// permissionFacts says for each permission in which whether it is in denied.
func permissionFacts(kind string, which, denied uint32) (facts []Fact) {
	for bit, part := range permissionParts {
		if which&bit != 0 {
			facts = append(facts, Fact{Part: part, Kind: kind, N: uint64(denied & bit / bit)})
		}
	}
	return facts
}

// chmodDir grants everything half of the time, so that the entries also change.
func chmodDir(w *worker) { deny(w, w.rng.Uint32N(2)*w.rng.Uint32N(8)) }

// deny takes permissions from the owner too, since a worker without root cannot become another user.
func deny(w *worker, denied uint32) {
	mode := 0o777 &^ (denied * 0o111)
	w.call(fmt.Sprintf("chmod p %03o", mode), func() error { return unix.Chmod(w.path("p"), mode) }, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return permissionFacts("write", 0o7, denied), nil
	})
}

func dirMode(w *worker) {
	var st unix.Stat_t
	w.call("stat p", func() error { return unix.Stat(w.path("p"), &st) }, func(err error) ([]Fact, error) {
		if err != nil {
			return unexpected(err)
		}
		return permissionFacts("read", 0o7, ^st.Mode), nil
	})
	w.note(" = mode %o", st.Mode)
}

// asNobody makes a call with the worker's thread as another user. Paths are relative to root,
// the arena, because that user may be unable to reach it.
func asNobody(w *worker, text string, do func(root int) error, tells func(error) ([]Fact, error)) {
	root := w.descriptor(&w.root, ".", unix.O_PATH)
	self, _ := unix.SetfsuidRetUid(nobody) // setfsuid reports no errors
	defer unix.Setfsuid(self)
	w.call("as nobody: "+text, func() error { return do(root) }, tells)
}

// needs is tells for a call that depends on one permission.
func needs(permission uint32) func(error) ([]Fact, error) {
	return func(err error) ([]Fact, error) {
		switch err {
		case nil:
			return permissionFacts("read", permission, 0), nil
		case unix.EACCES:
			return permissionFacts("read", permission, permission), nil
		}
		return unexpected(err)
	}
}

func maySearch(w *worker) {
	var st unix.Stat_t
	asNobody(w, "stat p/f", func(root int) error { return unix.Fstatat(root, "p/f", &st, 0) }, needs(unix.X_OK))
}

func mayList(w *worker) {
	asNobody(w, "list p", func(root int) error {
		fd, err := unix.Openat(root, "p", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		_, err = entries(fd)
		return err
	}, needs(unix.R_OK))
}

// mayChange adds or removes an entry. A refusal does not tell which permission was lacking.
func mayChange(w *worker) {
	name := fmt.Sprint("p/n", w.Worker)
	text, do := "mkdir ", func(root int) error { return unix.Mkdirat(root, name, 0o755) }
	if w.chance(50) {
		text, do = "rmdir ", func(root int) error { return unix.Unlinkat(root, name, unix.AT_REMOVEDIR) }
	}
	asNobody(w, text+name, do, func(err error) ([]Fact, error) {
		switch err {
		case nil:
			return permissionFacts("read", unix.W_OK|unix.X_OK, 0), nil
		case unix.EEXIST, unix.ENOENT:
			return permissionFacts("read", unix.X_OK, 0), nil
		case unix.EACCES:
			return nil, nil
		}
		return unexpected(err)
	})
}
