package preview

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/units"
)

const maxHeaderBytes = 16 << 10

// PreviewSpec says what a preview serves, and to whom.
type PreviewSpec struct {
	Port            int               `json:"port" minimum:"1" maximum:"65535" doc:"443 and 8080 are the sandbox API"`
	Public          bool              `json:"public" doc:"Accept requests without a token"`
	PrefixURL       string            `json:"prefixUrl,omitempty" doc:"Start of the host name"`
	CustomDomain    string            `json:"customDomain,omitempty" doc:"A preview domain of the operator, a verified custom domain, or a host directly below one"`
	Expires         string            `json:"expires,omitempty" doc:"The preview is deleted at this time"`
	TTL             string            `json:"ttl,omitempty" doc:"The preview is deleted this long after its creation"`
	RequestHeaders  map[string]string `json:"requestHeaders,omitempty"`
	ResponseHeaders map[string]string `json:"responseHeaders,omitempty"`
	URL             string            `json:"url,omitempty" readOnly:"true"`
	Region          string            `json:"region,omitempty" readOnly:"true"`
}

func (p PreviewSpec) isSandboxAPI() bool { return p.Port == 443 || p.Port == 8080 }

// apply validates in and makes it the spec of r. It must be called within write.
func (s *Service) apply(ctx context.Context, r *resource, in PreviewSpec) (err error) {
	switch {
	case in.Port == 0 || in.Port == 80:
		return errs.Invalidf("set spec.port to the port of a server in the sandbox; 80 is reserved")
	case in.Public && in.isSandboxAPI():
		return errs.Invalidf("port %d is the sandbox API, which would let anyone run commands; make the preview private, or use another port", in.Port)
	}
	if r.Spec.Ends, err = in.end(cmp.Or(r.Meta.CreatedAt, time.Now())); err != nil {
		return err
	}
	r.Spec.Spec = in
	r.Spec.Host, err = s.hostOf(ctx, r)
	if err != nil {
		return err
	}
	return errors.Join(checkHeaders("requestHeaders", in.RequestHeaders), checkHeaders("responseHeaders", in.ResponseHeaders))
}

// end returns the zero time for a preview that does not expire.
func (p PreviewSpec) end(created time.Time) (end time.Time, err error) {
	if p.Expires != "" {
		if end, err = parseFuture("spec.expires", p.Expires); err != nil {
			return end, err
		}
	}
	if p.TTL != "" {
		ttl, err := units.ParseDuration(p.TTL)
		if err != nil {
			return end, errs.Invalidf("spec.ttl: %v", err)
		}
		if end.IsZero() || created.Add(ttl).Before(end) {
			end = created.Add(ttl).UTC()
		}
	}
	return end, nil
}

// parseFuture takes a time without a zone for UTC.
func parseFuture(field, text string) (time.Time, error) {
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05.999999999", time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil && t.After(time.Now()) {
			return t.UTC(), nil
		}
	}
	return time.Time{}, errs.Invalidf("%s is %.40q, but must be a future time such as 2040-01-31T12:00:00Z", field, text)
}

var reservedHeaders = []string{"Connection", "Content-Length", "Host", "Transfer-Encoding", "Upgrade"}

func checkHeaders(field string, headers map[string]string) error {
	size := 0
	for name, value := range headers {
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) || slices.Contains(reservedHeaders, http.CanonicalHeaderKey(name)) {
			return errs.Invalidf("spec.%s: header %.60q is reserved, or it or its value has an invalid character", field, name)
		}
		size += len(name) + len(value)
	}
	if size > maxHeaderBytes {
		return errs.Invalidf("spec.%s exceeds %d KiB", field, maxHeaderBytes>>10)
	}
	return nil
}

var (
	labelForm      = lazyregexp.New(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	generatedLabel = regexp.MustCompile(`[0-9a-f]{20}$`)
)

// hostOf is the same for the same names, but cannot be guessed from them.
func (s *Service) hostOf(ctx context.Context, r *resource) (string, error) {
	usable, err := s.usableDomains(ctx, r)
	if err != nil {
		return "", err
	}
	prefix, domain := strings.ToLower(r.Spec.Spec.PrefixURL), cmp.Or(domainName(r.Spec.Spec.CustomDomain), s.Domains[0])
	if !slices.Contains(usable, domain) {
		label, parent, _ := strings.Cut(domain, ".")
		switch {
		case !slices.Contains(usable, parent) || !labelForm().MatchString(label) || generatedLabel.MatchString(label):
			return "", errs.Invalidf("spec.customDomain must be %s or a verified custom domain of this workspace, or a host directly below one",
				strings.Join(s.Domains, ", "))
		case prefix != "":
			return "", errs.Invalidf("spec.customDomain already names a host; remove spec.prefixUrl")
		}
		return domain, nil
	}
	label := s.derive(10, "host", r.Spec.Workspace, r.Spec.Sandbox, r.Name)
	if prefix != "" {
		label = prefix + "-" + r.Spec.Workspace + "-" + label
	}
	if !labelForm().MatchString(label) {
		return "", errs.Invalidf("spec.prefixUrl must have only letters, digits and hyphens, and together with the workspace name at most 41")
	}
	return label + "." + domain, nil
}

func normalizeHost(host string) string {
	return strings.TrimSuffix(strings.ToLower(strings.TrimSpace(host)), ".")
}
