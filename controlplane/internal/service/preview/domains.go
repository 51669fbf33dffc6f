package preview

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/idna"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

const (
	challengeLabel = "_agentdrive-challenge."
	maxDomain      = 128
	lookupTimeout  = 10 * time.Second
)

// CustomDomain is the public form of a domain that a workspace has registered.
type CustomDomain struct {
	Metadata object.Metadata  `json:"metadata"`
	Spec     CustomDomainSpec `json:"spec"`
}

// CustomDomainSpec holds the DNS records to publish, and the outcome of their check.
type CustomDomainSpec struct {
	Region            string            `json:"region,omitempty"`
	DomainType        string            `json:"domainType,omitempty" enum:"previews,applications"`
	ValidationMethod  string            `json:"validationMethod,omitempty" enum:"dns"`
	CNAMERecords      string            `json:"cnameRecords,omitempty" readOnly:"true" doc:"Where the domain's wildcard must point"`
	TXTRecords        map[string]string `json:"txtRecords,omitempty" readOnly:"true" doc:"Records that prove ownership, by name"`
	Status            string            `json:"status,omitempty" readOnly:"true" enum:"pending,verified,failed"`
	LastVerifiedAt    string            `json:"lastVerifiedAt,omitempty" readOnly:"true"`
	VerificationError string            `json:"verificationError,omitempty" readOnly:"true"`
}

type registration struct {
	Region   string    `json:"region"`
	Verified bool      `json:"verified,omitempty"`
	Checked  time.Time `json:"checked,omitzero"`
	Failure  string    `json:"failure,omitempty"`
}

type domain = kernel.Resource[registration, struct{}]

func (s *Service) domainRoutes() []api.Route {
	const all, one = "/customdomains", "/customdomains/{domainName}"
	return []api.Route{
		{
			Method: http.MethodGet, Path: all, ID: "ListCustomDomains", Doc: "List custom domains.",
			Reply: CustomDomain{}, Paged: api.BareArray, Do: s.listDomains,
		},
		{
			Method: http.MethodPost, Path: all, ID: "CreateCustomDomain", Doc: "Register a domain for previews.",
			Body: CustomDomain{}, Reply: CustomDomain{}, Do: s.createDomain,
		},
		{Method: http.MethodGet, Path: one, ID: "GetCustomDomain", Doc: "Get a custom domain.", Reply: CustomDomain{}, Do: s.getDomain},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateCustomDomain", Doc: "Change the display name or labels.",
			Body: CustomDomain{}, Reply: CustomDomain{}, Do: s.updateDomain,
		},
		{
			Method: http.MethodDelete, Path: one, ID: "DeleteCustomDomain",
			Doc: "Delete a domain that has no previews.", Reply: CustomDomain{}, Do: s.deleteDomain,
		},
		{
			Method: http.MethodPost, Path: one + "/verify", ID: "VerifyCustomDomain",
			Doc: "Check the domain's TXT record.", Reply: CustomDomain{}, Do: s.verifyDomain,
		},
	}
}

// domainName accepts any letter case, Unicode, a wildcard and a final dot.
func domainName(text string) string {
	name := strings.TrimPrefix(normalizeHost(text), "*.")
	if ascii, err := idna.Lookup.ToASCII(name); err == nil {
		return ascii
	}
	return name
}

func parentOf(host string) string {
	_, parent, _ := strings.Cut(host, ".")
	return parent
}

// overlaps reports whether one domain could be the host of a preview below the other.
func overlaps(a, b string) bool { return a == b || parentOf(a) == b || parentOf(b) == a }

func (s *Service) gatewayHost(req *api.Request) string {
	u, err := url.Parse(s.Gateway(req.Base))
	if err != nil {
		return ""
	}
	return normalizeHost(u.Hostname())
}

func (s *Service) challenge(d *domain) string { return s.derive(16, "domain", d.UID) }

func (s *Service) renderDomain(req *api.Request, d *domain) CustomDomain {
	spec := CustomDomainSpec{
		Region: d.Spec.Region, DomainType: "previews", ValidationMethod: "dns", Status: "pending",
		CNAMERecords: s.gatewayHost(req), TXTRecords: map[string]string{challengeLabel + d.Name: s.challenge(d)},
		LastVerifiedAt: object.Time(d.Spec.Checked), VerificationError: d.Spec.Failure,
	}
	if d.Spec.Verified {
		spec.Status = "verified"
	} else if d.Spec.Failure != "" {
		spec.Status = "failed"
	}
	return CustomDomain{object.MetadataOf(d.Workspace, d.Name, d.Meta), spec}
}

// editDomain applies the fields that a request may set.
func (s *Service) editDomain(req *api.Request, d *domain) error {
	in := req.Body.(*CustomDomain)
	region, err := s.Regions.Choose(cmp.Or(in.Spec.Region, d.Spec.Region))
	if err == nil {
		err = in.Metadata.Check()
	}
	switch {
	case err != nil:
		return err
	case in.Spec.DomainType == "applications":
		return api.NotImplemented("applications", "use the domainType previews")
	case domainName(cmp.Or(in.Metadata.Name, d.Name)) != d.Name, d.Spec.Region != "" && !s.Regions.Same(region, d.Spec.Region):
		return errs.Invalidf("the name and region of a custom domain are fixed; register it again")
	}
	d.Spec.Region = cmp.Or(d.Spec.Region, region)
	in.Metadata.Apply(&d.Meta, req.Principal)
	return nil
}

func (s *Service) createDomain(ctx context.Context, req *api.Request) (any, error) {
	d := &domain{Workspace: req.Workspace, Name: domainName(req.Body.(*CustomDomain).Metadata.Name)}
	labels := strings.Split(d.Name, ".")
	switch {
	case len(d.Name) > maxDomain || len(labels) < 2 || strings.Trim(labels[len(labels)-1], "0123456789") == "" ||
		slices.ContainsFunc(labels, func(l string) bool { return !labelForm().MatchString(l) }):
		return nil, errs.Invalidf("metadata.name must be a domain such as apps.example.com, of at most %d characters", maxDomain)
	case parentOf(s.gatewayHost(req)) == d.Name || slices.ContainsFunc(s.Domains, func(own string) bool { return overlaps(own, d.Name) }):
		return nil, errs.Invalidf("%s overlaps a domain of the platform; choose another", d.Name)
	}
	if err := s.editDomain(req, d); err != nil {
		return nil, err
	}
	err := s.domains.Create(ctx, d)
	return s.renderDomain(req, d), err
}

func (s *Service) findDomain(ctx context.Context, req *api.Request) (*domain, error) {
	return s.domains.Get(ctx, req.Workspace, domainName(req.Path["domainName"]))
}

func (s *Service) getDomain(ctx context.Context, req *api.Request) (any, error) {
	d, err := s.findDomain(ctx, req)
	if err != nil {
		return nil, err
	}
	return s.renderDomain(req, d), nil
}

func (s *Service) listDomains(ctx context.Context, req *api.Request) (any, error) {
	var list []CustomDomain
	err := s.domains.Each(ctx, req.Workspace, func(d *domain) error {
		list = append(list, s.renderDomain(req, d))
		return nil
	})
	return list, err
}

func (s *Service) updateDomain(ctx context.Context, req *api.Request) (any, error) {
	d, err := s.domains.Update(ctx, req.Workspace, domainName(req.Path["domainName"]), func(d *domain) error { return s.editDomain(req, d) })
	if err != nil {
		return nil, err
	}
	return s.renderDomain(req, d), nil
}

func (s *Service) deleteDomain(ctx context.Context, req *api.Request) (any, error) {
	var out CustomDomain
	err := s.write(ctx, func() error {
		d, err := s.findDomain(ctx, req)
		if err != nil {
			return err
		}
		for host, rt := range s.routes {
			if d.Spec.Verified && parentOf(host) == d.Name {
				return errs.E("", errs.Exist, fmt.Sprintf("preview %s of sandbox %s uses this domain; delete it first", rt.Name, rt.Spec.Sandbox), nil)
			}
		}
		out = s.renderDomain(req, d)
		return s.removeDomain(ctx, d)
	})
	return out, err
}

// removeDomain must be called within write.
func (s *Service) removeDomain(ctx context.Context, d *domain) error {
	err := s.domains.Remove(ctx, d)
	if err == nil && d.Spec.Verified {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.verified, d.Name)
	}
	return err
}

// verifyDomain reports a failed check in the domain's status. A verified domain stays so.
func (s *Service) verifyDomain(ctx context.Context, req *api.Request) (any, error) {
	d, err := s.findDomain(ctx, req)
	if err != nil {
		return nil, err
	}
	failure, uid := s.checkChallenge(ctx, d), d.UID
	err = s.write(ctx, func() (err error) {
		failure = cmp.Or(failure, s.conflict(d))
		d, err = s.domains.Update(ctx, d.Workspace, d.Name, func(d *domain) error {
			if d.UID == uid && !d.Spec.Verified {
				d.Spec.Verified, d.Spec.Failure, d.Spec.Checked = failure == "", failure, time.Now().UTC()
			}
			return nil
		})
		if err == nil && d.Spec.Verified {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.verified[d.Name] = d
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return s.renderDomain(req, d), nil
}

func (s *Service) checkChallenge(ctx context.Context, d *domain) (failure string) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	// The resolver's error names the host's name server, which tenants need not learn.
	if values, _ := s.LookupTXT(ctx, challengeLabel+d.Name+"."); !slices.Contains(values, s.challenge(d)) {
		return fmt.Sprintf("found no TXT record %s%s with the value %s; publish it, and verify again", challengeLabel, d.Name, s.challenge(d))
	}
	return ""
}

// conflict says why d cannot have its name. It must be called within write.
func (s *Service) conflict(d *domain) (failure string) {
	for name, other := range s.verified {
		if other.Workspace != d.Workspace && overlaps(name, d.Name) {
			return "another workspace has verified " + name + "; it must delete that domain first"
		}
	}
	return ""
}

// usableDomains lists the domains for a preview's host. It must be called within write.
func (s *Service) usableDomains(ctx context.Context, r *resource) ([]string, error) {
	usable := slices.Clone(s.Domains)
	for name, d := range s.verified {
		if asked := domainName(r.Spec.Spec.CustomDomain); d.Workspace != r.Spec.Workspace || name != asked && name != parentOf(asked) {
			continue
		}
		region, err := s.RegionOf(ctx, r.Spec.Workspace, r.Spec.Sandbox)
		if err != nil {
			return nil, err
		}
		if !s.Regions.Same(region, d.Spec.Region) {
			return nil, errs.Invalidf("custom domain %s is in region %s, but the sandbox is in %s", name, d.Spec.Region, region)
		}
		usable = append(usable, name)
	}
	return usable, nil
}
