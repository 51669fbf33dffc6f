package serving

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/secrets"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const (
	syncTrigger  = "http"
	asyncTrigger = "http-async"
	secretName   = "callback secret"
	maxTriggers  = 16
)

// Trigger is an endpoint of an agent or function, or a schedule. The one of type
// http-async also configures requests with ?async=true.
type Trigger struct {
	ID            string        `json:"id,omitempty" maxLength:"64"`
	Type          string        `json:"type"`
	Enabled       *bool         `json:"enabled,omitempty" doc:"false refuses its requests"`
	Configuration TriggerConfig `json:"configuration,omitempty"`
}

// TriggerConfig holds the settings of a Trigger.
type TriggerConfig struct {
	Path               string `json:"path,omitempty" maxLength:"256" doc:"Below the workspace; / means KINDs/NAME"`
	AuthenticationType string `json:"authenticationType,omitempty" doc:"public accepts requests to the path without a credential"`
	Retry              int    `json:"retry,omitempty" minimum:"0" maximum:"10" doc:"Further attempts after a 5xx status or a timeout"`
	Timeout            int    `json:"timeout,omitempty" minimum:"0" maximum:"900" doc:"Seconds per asynchronous attempt; the default is 900"`
	CallbackURL        string `json:"callbackUrl,omitempty" maxLength:"2048"`
	CallbackSecret     string `json:"callbackSecret,omitempty" readOnly:"true" doc:"Shown only by the request that creates it"`

	Schedule string           `json:"schedule,omitempty" maxLength:"256" doc:"cron: five fields, in UTC"`
	Tasks    []map[string]any `json:"tasks,omitempty" doc:"cron: the body of each request"`
}

func (t Trigger) disabled() bool { return t.Enabled != nil && !*t.Enabled }

// prefix is the trigger's path below the resource's own, such as "/sync" or "".
func (t Trigger) prefix() string {
	if parts := strings.SplitN(t.Configuration.Path, "/", 3); len(parts) == 3 {
		return "/" + parts[2]
	}
	return ""
}

func (d desired) triggers() []Trigger {
	if d.Trigger.Type == "" {
		return d.Endpoints
	}
	return append([]Trigger{d.Trigger}, d.Endpoints...)
}

// match returns the trigger with the longest path that covers an escaped path, or
// the zero value. An asynchronous trigger without a path covers none.
func (d desired) match(escaped string) (best Trigger) {
	for _, t := range d.triggers() {
		if t.Configuration.Path != "" && strings.HasPrefix(escaped+"/", t.prefix()+"/") && len(t.Configuration.Path) > len(best.Configuration.Path) {
			best = t
		}
	}
	return best
}

// publicPaths is the value of routing.PublicPaths for the triggers.
func (d desired) publicPaths() (list string) {
	for _, t := range d.triggers() {
		if t.Configuration.AuthenticationType == "public" {
			list += t.Configuration.Path + "\n"
		}
	}
	return list
}

// admitsAnonymous reports whether requests to a trigger's path, or with "" to
// others, need no credential. Like isPublic, it waits for the revision.
func admitsAnonymous(r *resource, triggerPath string) bool {
	lists := func(route routing) bool { return slices.Contains(strings.Fields(route.PublicPaths), triggerPath) }
	return isPublic(r) || lists(r.Spec.Routing) && lists(r.Status.Routing)
}

// applyTriggers stores the triggers, with an encrypted callback secret. It writes a
// newly generated secret to in, for the response.
func (s *Service) applyTriggers(ctx context.Context, r *resource, in []Trigger) error {
	if len(in) > maxTriggers {
		return errs.Invalidf("%d triggers exceed the limit of %d", len(in), maxTriggers)
	}
	stored := r.Spec.Trigger.Configuration.CallbackSecret
	r.Spec.Trigger, r.Spec.Endpoints, r.Spec.Aliases = Trigger{}, nil, nil
	place := s.identity(r).Place()
	for i, t := range in {
		if err := t.normalize(place); err != nil {
			return err
		}
		c := &t.Configuration
		if c.Path != "" && !within(c.Path, place) {
			if err := s.checkAlias(ctx, r, c.Path); err != nil {
				return err
			}
			r.Spec.Aliases, c.Path = append(r.Spec.Aliases, c.Path), place+"/"+c.Path
		}
		if slices.ContainsFunc(r.Spec.triggers(), func(other Trigger) bool { return other.Configuration.Path == c.Path && c.Path != "" }) {
			return errs.Invalidf("two triggers have the path %s", c.Path)
		}
		if t.Type != asyncTrigger {
			t.ID = cmp.Or(t.ID, fmt.Sprint(t.Type, "-", i))
			r.Spec.Endpoints = append(r.Spec.Endpoints, t)
			continue
		}
		if r.Spec.Trigger.Type != "" {
			return api.NotImplemented("several triggers of type "+asyncTrigger, "use one")
		}
		t.ID = cmp.Or(t.ID, "async")
		if c.CallbackURL != "" {
			if err := callbackGuard(s.AllowCallbacks).CheckURL(c.CallbackURL); err != nil {
				return err
			}
			in[i].Configuration.CallbackSecret = ""
			c.CallbackSecret = stored
			if stored == "" {
				secret := rand.Text()
				in[i].Configuration.CallbackSecret, c.CallbackSecret = secret, s.vault.Encrypt(r.Workspace, secretName, secret)
			}
		}
		r.Spec.Trigger = t
	}
	return nil
}

// normalize validates a trigger of the resource whose path is place.
func (t *Trigger) normalize(place string) error {
	c := &t.Configuration
	t.Type, c.AuthenticationType = manifest.TriggerType(strings.ToLower(t.Type)), strings.ToLower(c.AuthenticationType)
	if c.Path != "" || t.Type == syncTrigger {
		c.Path = cmp.Or(path.Clean("/" + c.Path)[1:], place)
	}
	switch {
	case t.Type == cronTrigger:
		return c.checkCron(place)
	case t.Type != syncTrigger && t.Type != asyncTrigger:
		return api.NotImplemented(fmt.Sprintf("triggers of type %.40q", t.Type), "use http, http-async or cron")
	case c.Schedule != "" || len(c.Tasks) > 0:
		return errs.Invalidf("schedule and tasks apply only to a trigger of type %s", cronTrigger)
	case (&url.URL{Path: c.Path}).EscapedPath() != c.Path:
		return errs.Invalidf("the trigger path %.80q has characters that need escaping; use one such as %s/hook", c.Path, place)
	case !slices.Contains([]string{"", "private", "blaxel", "public"}, c.AuthenticationType):
		return errs.Invalidf("a trigger's authenticationType must be public or private")
	case c.AuthenticationType == "public" && c.Path == "":
		return errs.Invalidf("a public trigger of type %s needs a path, such as %s/async", asyncTrigger, place)
	case t.Type == syncTrigger && (c.Timeout != 0 || c.CallbackURL != ""):
		return errs.Invalidf("timeout and callbackUrl apply only to a trigger of type %s", asyncTrigger)
	}
	return nil
}

func (s *Service) callbackSecret(workspace string, c TriggerConfig) (string, error) {
	return s.vault.Open(workspace, manifest.Variable{Name: secretName, Value: c.CallbackSecret})
}

func renderTriggers(req *api.Request, d desired) []Trigger {
	list := slices.Clone(d.triggers())
	for i, t := range list {
		list[i].Enabled = new(!t.disabled()) // bl sends a missing one back as false
		if alias := strings.TrimPrefix(t.prefix(), "/"); slices.Contains(d.Aliases, alias) {
			list[i].Configuration.Path = alias
		}
	}
	if d.Trigger.Configuration.CallbackSecret == "" {
		return list
	}
	shown := &list[0].Configuration.CallbackSecret
	*shown = secrets.Mask
	if in, ok := req.Body.(*Deployment); ok {
		for _, t := range in.Spec.Triggers {
			*shown = cmp.Or(t.Configuration.CallbackSecret, *shown)
		}
	}
	return list
}
