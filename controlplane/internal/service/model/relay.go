package model

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"strings"
)

// maxParsed bounds the memory for one response or event. The tokens of larger ones are estimated.
const maxParsed = 32 << 20

// copyHeaders leaves out cookies and whatever identifies the provider account.
func copyHeaders(to, from http.Header) {
	for name, values := range from {
		switch name {
		case "Content-Type", "Retry-After", "Retry-After-Ms", "Request-Id", "X-Request-Id", "X-Should-Retry":
			to[name] = values
		default:
			if strings.Contains(name, "Ratelimit-") {
				to[name] = values
			}
		}
	}
	to.Set("Access-Control-Allow-Origin", "*")
	to.Set("Access-Control-Expose-Headers", "*")
	to.Set("Cache-Control", "no-store")
	to.Set("X-Accel-Buffering", "no")
	to.Set("Content-Security-Policy", "sandbox")
}

// relay passes a body on as it arrives, and shows it to m.
func relay(w http.ResponseWriter, res *http.Response, m *meter, hideUsage bool) error {
	kind := res.Header.Get("Content-Type")
	if strings.HasPrefix(kind, "text/event-stream") {
		return relayEvents(w, res.Body, m, hideUsage)
	}
	var kept []byte
	defer func() { m.document(kept) }()
	binary := strings.HasPrefix(kind, "audio/") || strings.HasPrefix(kind, "image/")
	for buffer := make([]byte, 32<<10); ; {
		n, err := res.Body.Read(buffer)
		if !binary && len(kept) < maxParsed {
			kept = append(kept, buffer[:n]...)
		}
		if err := send(w, buffer[:n], true); err != nil {
			return err
		}
		if err != nil {
			return withoutEOF(err)
		}
	}
}

// relayEvents drops the usage chunk that the gateway itself asked for: clients
// that did not ask expect a choice in every chunk.
func relayEvents(w http.ResponseWriter, body io.Reader, m *meter, hideUsage bool) error {
	if err := send(w, nil, true); err != nil {
		return err
	}
	lines := bufio.NewReaderSize(body, 16<<10)
	var line []byte
	for hidden := false; ; {
		part, err := lines.ReadSlice('\n')
		if line = append(line, part...); err == bufio.ErrBufferFull && len(line) < maxParsed {
			continue
		}
		blank := len(bytes.TrimSpace(line)) == 0
		data, isData := bytes.CutPrefix(line, []byte("data:"))
		if hidden = hidden && blank || isData && m.event(data) && hideUsage; !hidden {
			if err := send(w, line, blank || lines.Buffered() == 0); err != nil {
				return err
			}
		}
		line = line[:0]
		if err != nil && err != bufio.ErrBufferFull {
			return withoutEOF(err)
		}
	}
}

func send(w http.ResponseWriter, data []byte, flush bool) error {
	if _, err := w.Write(data); err != nil || !flush {
		return err
	}
	return http.NewResponseController(w).Flush()
}

func withoutEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}
