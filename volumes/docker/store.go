package docker

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/metaserver/meta"
)

// Volume is the driver's record of a volume.
type Volume struct {
	Name    string    `json:"name"`
	Options Options   `json:"options"`
	Created time.Time `json:"created"`
	// Drive is what the volume mounts: Options.Drive, or the name of the fork.
	Drive string `json:"drive"`
	// ForkRequest is stored before the fork is created. It lets the servers recognize a repeated call.
	ForkRequest uint64 `json:"fork_request,omitempty"`
	// Fork is nil until the servers have confirmed the fork.
	Fork *meta.DriveInfo `json:"fork,omitempty"`
	// Users counts the mounts that the engine has not ended, by its ID for them. `docker cp` repeats a container's ID.
	Users map[string]int `json:"users,omitempty"`

	MountPoint string `json:"-"`
}

// store is a directory with a file and a mount point for each volume.
type store string

// volumeName is Docker's rule for local volumes, which it does not apply to those of drivers.
var volumeName = lazyregexp.New(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}$`)

func (s store) records() string               { return filepath.Join(string(s), "volumes") }
func (s store) file(name string) string       { return filepath.Join(s.records(), name+".json") }
func (s store) mountPoint(name string) string { return filepath.Join(string(s), "mounts", name) }

func (s store) load(name string) (*Volume, error) {
	missing := errs.E("", errs.NotExist, "no such volume: "+name, nil)
	if !volumeName().MatchString(name) {
		return nil, missing
	}
	v := &Volume{MountPoint: s.mountPoint(name), Users: map[string]int{}}
	err := atomicfile.ReadJSON("", s.file(name), v, "delete that file and create the volume again; its drive or fork stays")
	if errs.Is(err, errs.NotExist) {
		return nil, missing
	}
	return v, err
}

func (s store) save(v *Volume) error { return atomicfile.WriteJSON(s.file(v.Name), v) }

func (s store) remove(v *Volume) error { return os.Remove(s.file(v.Name)) }

func (s store) names() (names []string, _ error) {
	files, err := os.ReadDir(s.records())
	for _, file := range files {
		if name, ok := strings.CutSuffix(file.Name(), ".json"); ok && volumeName().MatchString(name) {
			names = append(names, name)
		}
	}
	return names, err
}
