package remote

// AttachedStream is the media type that a client of a sandbox's POST /process accepts to
// receive every byte of output. Output events then have base64 "bytes" instead
// of "data", and a slow client slows the process down.
const AttachedStream = "application/vnd.agentdrive.exec+ndjson"

// TerminalMessage is a WebSocket message of a sandbox's /terminal/ws.
type TerminalMessage struct {
	Type string `json:"type"` // input or resize from the client; output or error to it
	Data string `json:"data,omitempty"`
	Cols uint16 `json:"cols,omitempty"`
	Rows uint16 `json:"rows,omitempty"`
}

// TerminalExit is the format of the close reason when the shell has exited.
const TerminalExit = "exit code %d"
