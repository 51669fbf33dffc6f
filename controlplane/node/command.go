package node

// CommandStatus describes the image's command in a sandbox.
type CommandStatus struct {
	// Absent means that the image has no command, or that it could not be started.
	Absent   bool `json:"absent"`
	Started  bool `json:"started"`
	Exited   bool `json:"exited"`
	ExitCode int  `json:"exitCode"`
	// Ports are the listening TCP ports of the sandbox.
	Ports []int `json:"ports"`
}
