package serving

import (
	"cmp"
	"crypto/rand"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/internal/manifest"
)

const (
	asyncTrigger = "http-async"
	secretName   = "callback secret"
)

// Trigger configures requests with ?async=true.
type Trigger struct {
	ID            string        `json:"id,omitempty" maxLength:"64"`
	Type          string        `json:"type"`
	Enabled       *bool         `json:"enabled,omitempty" doc:"false refuses asynchronous requests"`
	Configuration TriggerConfig `json:"configuration,omitempty"`
}

// TriggerConfig holds the settings of a Trigger.
type TriggerConfig struct {
	Retry          int    `json:"retry,omitempty" minimum:"0" maximum:"10" doc:"Further attempts after a 5xx status or a timeout"`
	Timeout        int    `json:"timeout,omitempty" minimum:"0" maximum:"900" doc:"Seconds per attempt; the default is 900"`
	CallbackURL    string `json:"callbackUrl,omitempty" maxLength:"2048"`
	CallbackSecret string `json:"callbackSecret,omitempty" readOnly:"true" doc:"Shown only by the request that creates it"`
}

// applyTriggers stores the trigger with an encrypted callback secret. It writes a
// newly generated secret to in, for the response.
func (s *Service) applyTriggers(r *resource, in []Trigger) error {
	switch {
	case len(in) == 0:
		r.Spec.Trigger = Trigger{}
		return nil
	case len(in) > 1 || !strings.EqualFold(in[0].Type, asyncTrigger):
		return api.NotImplemented("http, cron and multiple triggers", "use one trigger of type "+asyncTrigger)
	}
	t := in[0]
	t.ID, t.Type = cmp.Or(t.ID, "async"), asyncTrigger
	if c := &t.Configuration; c.CallbackURL != "" {
		if err := callbackPolicy(s.AllowCallbacks).checkURL(c.CallbackURL); err != nil {
			return err
		}
		in[0].Configuration.CallbackSecret = ""
		if c.CallbackSecret = r.Spec.Trigger.Configuration.CallbackSecret; c.CallbackSecret == "" {
			secret := rand.Text()
			in[0].Configuration.CallbackSecret, c.CallbackSecret = secret, s.vault.encrypt(r.Workspace, secretName, secret)
		}
	}
	r.Spec.Trigger = t
	return nil
}

func (s *Service) callbackSecret(workspace string, c TriggerConfig) (string, error) {
	return s.vault.open(workspace, manifest.Variable{Name: secretName, Value: c.CallbackSecret})
}

func renderTriggers(req *api.Request, t Trigger) []Trigger {
	if t.Type == "" {
		return nil
	}
	if c := &t.Configuration; c.CallbackSecret != "" {
		c.CallbackSecret = mask
		if in, ok := req.Body.(*Deployment); ok && len(in.Spec.Triggers) > 0 {
			c.CallbackSecret = cmp.Or(in.Spec.Triggers[0].Configuration.CallbackSecret, mask)
		}
	}
	return []Trigger{t}
}
