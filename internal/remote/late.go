package remote

import "net/http"

// A proxy ends a request that stays silent, but HTTP has no way to send anything before the status: nginx does
// not pass informational responses. So a client may send LateHeader. If the response then takes long, it has status
// 200 and the type LateType. Its body is empty lines, a LateHead as one line of JSON, and the real body.
const (
	LateHeader = "X-Agentdrive-Late-Status"
	LateType   = "application/vnd.agentdrive.late"
)

// LateHead is the real status and header of a response of LateType.
type LateHead struct {
	Status int
	Header http.Header
}
