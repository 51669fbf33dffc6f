package integration

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"unicode"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/manifest"
)

const maxBytes = 32 << 10 // of the settings, and of the secrets

var keyForm = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_]{0,127}$`)

// apply validates a request and writes it to r.
func (s *Service) apply(req *api.Request, r *resource) error {
	in, old := req.Body.(*Connection), r.Spec
	name := cmp.Or(strings.ToLower(strings.TrimSpace(in.Spec.Integration)), old.Integration)
	switch {
	case cmp.Or(in.Metadata.Name, r.Name) != r.Name:
		return errs.Invalidf("cannot rename connection %s", r.Name)
	case name == "":
		return errs.Invalidf("set spec.integration, such as openai")
	case old.Integration != "" && name != old.Integration:
		return errs.Invalidf("cannot change the integration from %s; create another connection", old.Integration)
	}
	config, secret := in.Spec.Config, in.Spec.Secret
	if config == nil {
		config = old.Config
	}
	if secret == nil {
		secret = map[string]string{}
		for _, v := range old.Secret {
			secret[v.Name] = mask
		}
	}
	kind, known := s.known(name)
	config, configErr := normalize("config", config, kind.Config, known)
	secret, secretErr := normalize("secret", secret, kind.Secret, known)
	if err := errors.Join(in.Metadata.Check(), configErr, secretErr, require("config", config, kind.Config)); err != nil {
		return err
	}
	endpoint := config[outbound.Endpoint]
	if err := require("secret", secret, kind.Secret); endpoint == "" && err != nil {
		return err
	}
	if known && endpoint != "" {
		if err := s.Guard.CheckURL(endpoint); err != nil {
			return err
		}
	}
	r.Spec = stored{Integration: name, Config: config}
	for _, key := range slices.Sorted(maps.Keys(secret)) {
		// Otherwise a secret could be read by pointing the connection at one's own server.
		if secret[key] == mask && !maps.Equal(config, old.Config) {
			return errs.Invalidf("send the value of spec.secret.%s together with a change of spec.config", key)
		}
		v, err := s.Secrets.Seal(scope(r), manifest.Variable{Name: key, Value: secret[key]}, old.Secret)
		if err != nil {
			return err
		}
		r.Spec.Secret = append(r.Spec.Secret, v)
	}
	in.Metadata.Apply(&r.Meta, req.Principal)
	return nil
}

func require(part string, values map[string]string, fields []outbound.Field) error {
	for _, f := range fields {
		if f.Required && values[f.Name] == "" {
			return errs.Invalidf("set spec.%s.%s", part, f.Name)
		}
	}
	return nil
}

// normalize checks a map. For a known integration it gives the keys the spelling
// of fields, and trims the values.
func normalize(part string, in map[string]string, fields []outbound.Field, known bool) (map[string]string, error) {
	out, size := map[string]string{}, 0
	for _, key := range slices.Sorted(maps.Keys(in)) {
		value := in[key]
		if size += len(key) + len(value); size > maxBytes {
			return nil, errs.Invalidf("spec.%s exceeds %d KiB", part, maxBytes>>10)
		}
		if known {
			f, err := match(part, key, fields)
			if err != nil {
				return nil, err
			}
			key, value = f.Name, strings.TrimSpace(value)
			if f.Values != nil {
				if value = strings.ToLower(value); !slices.Contains(f.Values, value) {
					return nil, errs.Invalidf("spec.%s.%s must be %s", part, key, strings.Join(f.Values, " or "))
				}
			}
		}
		switch _, twice := out[key]; {
		case !keyForm().MatchString(key):
			return nil, errs.Invalidf("spec.%s: %.40q is not a variable name; use letters, digits and underscores", part, key)
		case twice:
			return nil, errs.Invalidf("spec.%s sets %s twice", part, key)
		case strings.ContainsRune(value, 0), known && strings.ContainsFunc(value, unicode.IsControl):
			return nil, errs.Invalidf("spec.%s.%s contains a control character", part, key)
		}
		out[key] = value
	}
	return out, nil
}

// match finds the field that a key means: API_KEY and apiKey are the same, and
// both stand for BRAVE_API_KEY.
func match(part, key string, fields []outbound.Field) (outbound.Field, error) {
	plain := func(s string) string { return strings.ToLower(strings.NewReplacer("_", "", "-", "").Replace(s)) }
	var names []string
	var found []outbound.Field
	for _, f := range fields {
		names = append(names, f.Name)
		if plain(f.Name) == plain(key) {
			return f, nil
		} else if len(plain(key)) >= len("key") && strings.HasSuffix(plain(f.Name), plain(key)) {
			found = append(found, f)
		}
	}
	if len(found) != 1 {
		return outbound.Field{}, errs.Invalidf("spec.%s: unknown key %.40q; this integration takes: %s", part, key, cmp.Or(strings.Join(names, ", "), "none"))
	}
	return found[0], nil
}
