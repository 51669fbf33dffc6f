// Package object holds what the JSON objects of all kinds have in common in the
// public protocol: metadata, events, names.
//
// This package is not a supported API.
package object

import (
	"cmp"
	"crypto/rand"
	"errors"
	"maps"
	"regexp"
	"strings"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/reach"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Metadata is who and what an object is. Read-only fields are dropped from
// requests: clients send back what they got.
type Metadata struct {
	Name        string            `json:"name,omitempty" doc:"Unique in its workspace and for good: lower-case letters, digits and single hyphens between them, at most 49 (63 for a drive)"`
	DisplayName string            `json:"displayName,omitempty" doc:"Name for people; the default is the name"`
	ExternalID  string            `json:"externalId,omitempty" doc:"Id of yours, by which it can be found"`
	Labels      map[string]string `json:"labels,omitempty" doc:"Words of yours, for filters and permissions"`
	URL         string            `json:"url,omitempty" readOnly:"true" doc:"Where it answers"`
	Workspace   string            `json:"workspace,omitempty" readOnly:"true"`
	CreatedAt   string            `json:"createdAt,omitempty" readOnly:"true"`
	UpdatedAt   string            `json:"updatedAt,omitempty" readOnly:"true"`
	CreatedBy   string            `json:"createdBy,omitempty" readOnly:"true"`
	UpdatedBy   string            `json:"updatedBy,omitempty" readOnly:"true"`
}

// Event is something that happened to an object.
type Event struct {
	Time    string `json:"time,omitempty"`
	Type    string `json:"type,omitempty"`
	Status  string `json:"status,omitempty"`
	Message string `json:"message,omitempty"`
}

// Limits of what users attach.
const (
	maxName       = 49
	maxDriveName  = 63 // as in the cluster
	maxDisplay    = 63
	maxExternalID = 64
	maxLabels     = 64
	maxLabel      = 256 // bytes of a key or a value
)

var (
	nameForm     = regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)*$`)
	externalForm = regexp.MustCompile(`^[a-zA-Z0-9-]*$`)
)

// CheckName tells whether an object of a kind can have this name.
func CheckName(kind, name string) error {
	limit := maxName
	if kind == "drive" {
		limit = maxDriveName
	}
	if len(name) <= limit && nameForm.MatchString(name) {
		return nil
	}
	return errs.Invalidf("%.70q is not a valid %s name: use lower-case letters, digits and single hyphens between them, at most %d characters", name, kind, limit)
}

// NewName makes a name for an object of a kind that was given none.
func NewName(kind string) string { return kind + "-" + strings.ToLower(rand.Text()[:12]) }

// Check tells whether what users attach is within limits. The name is not
// looked at.
func (m *Metadata) Check() error {
	switch {
	case len(m.DisplayName) > maxDisplay:
		return errs.Invalidf("metadata.displayName has %d characters; the limit is %d", len(m.DisplayName), maxDisplay)
	case len(m.ExternalID) > maxExternalID || !externalForm.MatchString(m.ExternalID):
		return errs.Invalidf("metadata.externalId must be at most %d letters, digits and hyphens", maxExternalID)
	case len(m.Labels) > maxLabels:
		return errs.Invalidf("metadata.labels has %d labels; the limit is %d", len(m.Labels), maxLabels)
	}
	_, nestedErr := node.ParseNested(m.Labels)
	return errors.Join(CheckLabels("metadata.labels", m.Labels), reach.Check(m.Labels), nestedErr)
}

// CheckLabels tells whether labels in a field are within limits.
func CheckLabels(field string, labels map[string]string) error {
	for k, v := range labels {
		if k == "" || len(k) > maxLabel || len(v) > maxLabel {
			return errs.Invalidf("%s: label %.40q has an empty name or exceeds %d bytes", field, k, maxLabel)
		}
	}
	return nil
}

// Apply writes what a request says into what is stored. What it does not
// mention stays: clients leave out what they do not know.
func (m *Metadata) Apply(to *kernel.Meta, by identity.Principal) {
	to.DisplayName = cmp.Or(m.DisplayName, to.DisplayName)
	to.ExternalID = cmp.Or(m.ExternalID, to.ExternalID)
	if m.Labels != nil {
		to.Labels = maps.Clone(m.Labels)
	}
	who := cmp.Or(by.Name, by.ID)
	to.CreatedBy = cmp.Or(to.CreatedBy, who)
	to.UpdatedBy = who
}

// MetadataOf is the public form of what is stored.
func MetadataOf(workspace, name string, m kernel.Meta) Metadata {
	return Metadata{
		Name: name, Workspace: workspace, DisplayName: cmp.Or(m.DisplayName, name), ExternalID: m.ExternalID,
		Labels: m.Labels, CreatedAt: Time(m.CreatedAt), UpdatedAt: Time(m.UpdatedAt), CreatedBy: m.CreatedBy, UpdatedBy: m.UpdatedBy,
	}
}

// Events are the public form of events, the newest last.
func Events(list []kernel.Event) []Event {
	out := make([]Event, 0, len(list))
	for _, e := range list {
		out = append(out, Event{Time: Time(e.Time), Type: e.Type, Status: e.Status, Message: e.Message})
	}
	return out
}

// Time writes a time as the protocol does; "" for none.
func Time(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02T15:04:05.000Z")
}
