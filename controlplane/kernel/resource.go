package kernel

import (
	"context"
	"slices"
	"time"
)

// Resource is a thing that a user asked for: what it shall be (S) and what it
// is (T). Both are stored as JSON; fields may be added to them, and are zero in
// resources that were stored before.
type Resource[S, T any] struct {
	Workspace string `json:"workspace"`
	Name      string `json:"name"`
	// UID is unique for ever; a name can be used again after its resource went.
	// 16 lower-case letters and digits.
	UID  string `json:"uid"`
	Meta Meta   `json:"meta"`
	// Generation counts changes of Spec; Observed is the one that Status is of.
	Generation uint64 `json:"generation"`
	Observed   uint64 `json:"observed"`
	Spec       S      `json:"spec"`   // desired, written by users
	Status     T      `json:"status"` // observed, written by the reconciler
	// Phase is the word for the state that users see, such as DEPLOYED; lists
	// are filtered by it.
	Phase string `json:"phase,omitempty"`
	// Deleted is set when somebody asked for the end; the reconciler takes
	// apart what the resource stands for, then the record goes.
	Deleted *time.Time `json:"deleted,omitempty"`
	Events  []Event    `json:"events,omitempty"` // the last 50, oldest first

	// Revision is that of the record that was read.
	Revision uint64 `json:"-"`
	// record is the resource as it was last read or written, which saves reading it again.
	record    Record
	backdated time.Time // see Backdate
	// superseded is set if somebody else changed the record since it was read.
	superseded bool
}

// Meta is what users attach to a resource and what is kept about it.
type Meta struct {
	DisplayName string            `json:"displayName,omitempty"`
	ExternalID  string            `json:"externalId,omitempty"`
	Labels      map[string]string `json:"labels,omitempty"`
	CreatedAt   time.Time         `json:"createdAt"`
	UpdatedAt   time.Time         `json:"updatedAt"` // of the last change of Meta or Spec
	CreatedBy   string            `json:"createdBy,omitempty"`
	UpdatedBy   string            `json:"updatedBy,omitempty"`
}

// Event is something that happened to a resource.
type Event struct {
	Time    time.Time `json:"time"`
	Type    string    `json:"type"`
	Status  string    `json:"status,omitempty"`
	Message string    `json:"message,omitempty"`
}

// MaxEvents is how many events a resource keeps.
const MaxEvents = 50

// Note adds an event, stamped e.Time or now. What repeats the last event is
// left out: a reconciler that fails again and again says so once.
func (r *Resource[S, T]) Note(e Event) {
	if n := len(r.Events); n > 0 {
		last := r.Events[n-1]
		if last.Type == e.Type && last.Status == e.Status && last.Message == e.Message {
			return
		}
	}
	if e.Time.IsZero() {
		e.Time = time.Now()
	}
	e.Time = e.Time.UTC()
	r.Events = lastEvents(append(r.Events, e))
}

func lastEvents(events []Event) []Event {
	if drop := len(events) - MaxEvents; drop > 0 {
		return slices.Delete(events, 0, drop)
	}
	return events
}

// Reconciler brings resources of one kind to what they shall be.
type Reconciler[S, T any] interface {
	// Reconcile is called after each change of the resource, after a restart,
	// and when the time that it returned has passed (zero: no need). It may be
	// interrupted anywhere and is called again; never twice at once for one
	// resource.
	//
	// It changes Status, Phase and Events of r, which are stored when it
	// returns, and with Collection.Save before that where something must not be
	// forgotten. An error becomes an event and is tried again with growing
	// pauses. When r.Deleted is set and it returns neither an error nor a time,
	// the record is removed.
	Reconcile(ctx context.Context, r *Resource[S, T]) (next time.Time, err error)
}

// Backdate sets the time of creation for a new resource that stands for something older.
func (r *Resource[S, T]) Backdate(created time.Time) { r.backdated = created.UTC() }
