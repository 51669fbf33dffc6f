package node

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
)

// workVariable hands Work over to the first process of a sandbox. Names that begin
// with AGENTDRIVE_ are settings of users; the program refuses those that it does not
// know.
const workVariable = "_AGENTDRIVE_WORK"

// ListenFD is the descriptor of the API's listening socket in a sandbox.
const ListenFD = 3

// Work is what the first process of a sandbox starts beside the API.
type Work struct {
	Command []string // of the image; may be empty
	User    string   // of the image; "" is root of the sandbox
	// Mounts are paths at which drives will be mounted. Command starts after that, so
	// that it does not write to the folders beneath.
	Mounts []string
	// Volumes are the paths of the writable volumes. The new ones go to the sandbox's user.
	Volumes []string `json:",omitempty"`
	// StdioMCP is as in Spec.
	StdioMCP bool `json:",omitempty"`
	// GVisor means that the process inherits no socket and cannot see mounts being
	// made, so the host announces them at MountedPath.
	GVisor bool `json:",omitempty"`
	// VM means that the platform is at VMAPI and VMGateway.
	VM bool `json:",omitempty"`
	// Spare means that the sandbox is warm, and waits in a Pool: see guest.AwaitWork.
	Spare bool `json:",omitempty"`
}

// BaseHome is the working directory of the base images, and root's HOME in them.
const BaseHome = "/blaxel"

// MountedPath is the route of the sandbox API that takes a Mounted.
const MountedPath = "/entrypoint/mounted"

// Mounted lists paths at which drives have been mounted.
type Mounted struct {
	Paths []string `json:"paths"`
}

// Variable returns w as an environment variable, NAME=VALUE, for TakeWork.
func (w Work) Variable() (string, error) {
	text, err := json.Marshal(w)
	if err != nil {
		return "", errs.E("sandbox.work", errs.Invalid, "", err)
	}
	return workVariable + "=" + string(text), nil
}

// TakeWork reads what Variable made and takes it out of this process's environment,
// which commands inherit. Without it there is nothing to do.
func TakeWork() (w Work, err error) {
	text := os.Getenv(workVariable)
	if text == "" {
		return w, nil
	}
	if err := json.Unmarshal([]byte(text), &w); err != nil {
		return w, errs.E("sandbox.work", errs.Invalid, workVariable, err)
	}
	if err := os.Unsetenv(workVariable); err != nil {
		return w, errs.E("sandbox.work", errs.IO, workVariable, err)
	}
	return w, nil
}

// refusalMark begins the line by which the first process of a sandbox refuses.
const refusalMark = "agentdrive-refusal: "

// Refuse tells the host, through the output of a sandbox's first process, that its
// image or environment is at fault: starting it again would not help. The host is
// not its parent, and gets no exit code.
func Refuse(output io.Writer, why error) error {
	text := why.Error()
	if hint := errs.HintOf(why); hint != "" {
		text += "; " + hint
	}
	_, err := fmt.Fprintf(output, "\n%s%.500q\n", refusalMark, text)
	return err
}

// Refusal returns what Refuse wrote into output, as errs.Invalid; nil if nothing.
func Refusal(output string) error {
	for line := range strings.SplitSeq(output, "\n") {
		if quoted, ok := strings.CutPrefix(line, refusalMark); ok {
			if text, err := strconv.Unquote(quoted); err == nil {
				return errs.E("", errs.Invalid, text, nil)
			}
		}
	}
	return nil
}
