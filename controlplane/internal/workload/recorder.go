package workload

import "net/http"

// Recorder is an http.ResponseWriter that keeps the start of the body. The queue of asynchronous
// requests stores it as JSON, so its exported fields must keep their names.
type Recorder struct {
	Status int
	Length int // of the whole body
	Body   []byte

	header http.Header
	limit  int
}

// NewRecorder returns a Recorder that keeps up to limit bytes.
func NewRecorder(limit int) *Recorder {
	return &Recorder{Status: http.StatusOK, header: http.Header{}, limit: limit}
}

// Header implements http.ResponseWriter.
func (r *Recorder) Header() http.Header { return r.header }

// WriteHeader implements http.ResponseWriter.
func (r *Recorder) WriteHeader(status int) { r.Status = status }

// Write implements http.ResponseWriter.
func (r *Recorder) Write(p []byte) (int, error) {
	r.Body = append(r.Body, p[:min(len(p), r.limit-len(r.Body))]...)
	r.Length += len(p)
	return len(p), nil
}
