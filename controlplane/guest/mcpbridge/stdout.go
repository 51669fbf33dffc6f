package mcpbridge

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"

	"github.com/modelcontextprotocol/go-sdk/jsonrpc"
)

const (
	maxMessage = 16 << 20
	// edge is how much of each end of an unreadable message is searched for its ID.
	edge = 4 << 10
)

// filterOutput copies the server's messages to messages, and its other output to
// log. An oversized or malformed response becomes an error response. The SDK would end
// the session, which all clients share, at any of these.
func filterOutput(stdout io.Reader, messages, log io.Writer) {
	lines := bufio.NewReaderSize(stdout, 64<<10)
	for {
		line, err := readLine(lines)
		var text, message []byte
		if len(line) > maxMessage {
			text = fmt.Appendf(nil, "dropped a line of more than %d MiB on stdout", maxMessage>>20)
			message = errorInstead(line, fmt.Sprintf("the result exceeds %d MiB; return less, or write it to a drive", maxMessage>>20))
		} else {
			text, message = splitMessage(bytes.TrimRight(line, " \t\r\n"))
		}
		if len(text) > 0 {
			fmt.Fprintf(log, "%s\n", text)
		}
		if message != nil {
			_, _ = messages.Write(append(message, '\n')) // after the session, the log is still wanted
		}
		if err != nil {
			return
		}
	}
}

// readLine returns a line, or all lines of an indented JSON object. Beyond
// maxMessage it keeps only the end.
func readLine(r *bufio.Reader) (line []byte, err error) {
	for indented := false; ; {
		part, err := r.ReadSlice('\n')
		indented = indented || line == nil && string(bytes.TrimRight(part, "\r\n")) == "{"
		if line = append(line, part...); len(line) > maxMessage+edge {
			line = slices.Delete(line, maxMessage, len(line)-edge)
		}
		if err == bufio.ErrBufferFull {
			continue
		}
		if err != nil || !indented || part[0] == '}' {
			return line, err
		}
		if next, _ := r.Peek(1); !bytes.ContainsAny(next, " \t}") {
			return line, nil
		}
	}
}

var messageStart = regexp.MustCompile(`\{\s*"(?:jsonrpc|id|result|error|method|params)"`)

// continuesJSON matches what follows a value inside another, such as a structured log record.
var continuesJSON = regexp.MustCompile(`^\s*[,}\]]`)

// splitMessage separates a line's message, if any, from text that the server printed before
// or after it. Amid text only a response counts: a request there is one of ours, logged.
func splitMessage(line []byte) (text, message []byte) {
	if isMessage(line) {
		return nil, line
	}
	const maxCandidates = 16
	for _, at := range messageStart.FindAllIndex(line, maxCandidates) {
		var value json.RawMessage
		if json.NewDecoder(bytes.NewReader(line[at[0]:])).Decode(&value) != nil || decodeResponse(value) == nil {
			continue
		}
		if rest := line[at[0]+len(value):]; !continuesJSON.Match(rest) {
			return slices.Concat(line[:at[0]], rest), value
		}
	}
	if !bytes.HasPrefix(line, []byte("{")) {
		return line, nil
	}
	return line, errorInstead(line, "the server's response is not valid JSON-RPC; see the function's log")
}

// decodeResponse returns nil for anything but a response.
func decodeResponse(text []byte) *jsonrpc.Response {
	message, _ := jsonrpc.DecodeMessage(text)
	response, _ := message.(*jsonrpc.Response)
	return response
}

func isMessage(text []byte) bool {
	_, err := jsonrpc.DecodeMessage(text)
	return err == nil && json.Valid(text) // DecodeMessage ignores what follows the value
}

// errorInstead returns the error that replaces a response, or nil if line is none.
// A response has one nested object, and its ID comes before or after that.
func errorInstead(line []byte, reason string) []byte {
	before := bytes.SplitN(line[:min(edge, len(line))], []byte("{"), 3)
	after := bytes.Split(line[max(len(line)-edge, 0):], []byte("}"))
	if len(before) < 3 || len(after) < 3 {
		return nil
	}
	response := decodeResponse(fmt.Appendf(nil, "{%s{}%s}", before[1], after[len(after)-2]))
	if response == nil {
		return nil
	}
	message, _ := jsonrpc.EncodeMessage(&jsonrpc.Response{ID: response.ID, Error: &jsonrpc.Error{ // it always encodes
		Code: jsonrpc.CodeInternalError, Message: reason,
	}})
	return message
}
