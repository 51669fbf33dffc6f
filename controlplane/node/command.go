package node

import "fmt"

// CommandWaitVariable says how long a sandbox waits for a command whose request has no timeout.
const CommandWaitVariable = "SANDBOX_COMMAND_WAIT"

// CommandStatus describes the image's command in a sandbox.
type CommandStatus struct {
	// Absent means that the image has no command, or that it could not be started.
	Absent   bool `json:"absent"`
	Started  bool `json:"started"`
	Exited   bool `json:"exited"`
	ExitCode int  `json:"exitCode"`
	// Failure says why an absent command could not be started.
	Failure string `json:"failure,omitempty"`
	// Ports are the listening TCP ports of the sandbox.
	Ports []int `json:"ports"`
}

// WhyAbsent explains a status that is Absent.
func (s CommandStatus) WhyAbsent() string {
	if s.Failure != "" {
		return fmt.Sprintf("cannot start the command: %.600s", s.Failure)
	}
	return "the image has no command to run; set prod under [entrypoint], or CMD in the Dockerfile"
}
