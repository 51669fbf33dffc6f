package policy

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
)

const (
	typeLocation = "location"
	typeFlavor   = "flavor"
	typeTokens   = "maxToken"
)

// Spec is what a policy allows. An update replaces it.
type Spec struct {
	Type          string     `json:"type" required:"true" doc:"location, flavor or maxToken"`
	Locations     []Location `json:"locations,omitempty" maxItems:"256"`
	Flavors       []Flavor   `json:"flavors,omitempty" maxItems:"64"`
	MaxTokens     MaxTokens  `json:"maxTokens,omitzero"`
	ResourceTypes []string   `json:"resourceTypes,omitempty" maxItems:"16" doc:"The kinds that it can be attached to; the default is all"`
}

// Location is a continent, a country or a region.
type Location struct {
	Type string `json:"type" doc:"continent, country, or location for a region"`
	Name string `json:"name" maxLength:"64"`
}

// Flavor is a kind of processor.
type Flavor struct {
	Type string `json:"type" doc:"cpu or gpu"`
	Name string `json:"name" maxLength:"64"`
}

// MaxTokens limits the tokens in a window. A limit of 0 is not evaluated.
type MaxTokens struct {
	Granularity string `json:"granularity,omitempty" doc:"minute, hour, day or month"`
	Step        int    `json:"step,omitempty" minimum:"0" maximum:"10000" doc:"Units per window; the default is 1"`
	Input       int64  `json:"input,omitempty" minimum:"0"`
	Output      int64  `json:"output,omitempty" minimum:"0"`
	Total       int64  `json:"total,omitempty" minimum:"0"`
}

var units = map[string]int64{"minute": 60, "hour": 3600, "day": 86400, "month": 0} // in seconds

// window identifies the length of the window.
func (m MaxTokens) window() string { return fmt.Sprintf("%d %s", m.Step, m.Granularity) }

// end returns when the window that contains now ends. Windows are aligned to
// 1970-01-01 UTC, so all replicas agree on them.
func (m MaxTokens) end(now time.Time) time.Time {
	if length := units[m.Granularity] * int64(m.Step); length > 0 {
		return time.Unix((now.Unix()/length+1)*length, 0).UTC()
	}
	year, month, _ := now.UTC().Date()
	months := (year-1970)*12 + int(month) - 1
	return time.Date(1970, time.Month((months/m.Step+1)*m.Step+1), 1, 0, 0, 0, 0, time.UTC)
}

func (m MaxTokens) reached(t call.Tokens) bool {
	return m.Input > 0 && t.Input >= m.Input || m.Output > 0 && t.Output >= m.Output || m.Total > 0 && t.Input+t.Output >= m.Total
}

// aliases are the other spellings in the platform's documentation.
var aliases = map[string]string{
	"usa": "us", "united states": "us", "europe": "eu", "north america": "na", "cpu x86": "x86", "amd64": "x86", "x86_64": "x86",
}

var countryCode = regexp.MustCompile(`^[a-z]{2}$`)

func canonical(text string) string {
	text = strings.TrimPrefix(strings.ToLower(strings.TrimSpace(text)), "nvidia ")
	return cmp.Or(aliases[text], text)
}

// normalize validates p and gives its words their canonical spelling.
func (p *Spec) normalize(regions region.Regions) error {
	given := map[string]bool{typeLocation: len(p.Locations) > 0, typeFlavor: len(p.Flavors) > 0, typeTokens: p.MaxTokens != MaxTokens{}}
	fields := map[string]string{typeLocation: "locations", typeFlavor: "flavors", typeTokens: "maxTokens"}
	if p.Type = canonical(p.Type); p.Type == "maxtoken" || p.Type == "maxtokens" {
		p.Type = typeTokens
	}
	if fields[p.Type] == "" {
		return errs.Invalidf("spec.type must be location, flavor or maxToken")
	}
	for kind := range fields {
		if given[kind] != (kind == p.Type) {
			return errs.Invalidf("a %s policy needs spec.%s, and takes no rules of other types", p.Type, fields[p.Type])
		}
	}
	for i, l := range p.Locations {
		l = Location{canonical(l.Type), canonical(l.Name)}
		switch p.Locations[i] = l; {
		case l.Type == "continent" && slices.Contains(region.Continents, l.Name), l.Type == "country" && countryCode.MatchString(l.Name):
		case l.Type == "location" && slices.Contains(regions.Names(), l.Name):
		default:
			return errs.Invalidf("spec.locations[%d] must be a continent (%s), a country with a two-letter code, or a location (%s)",
				i, strings.Join(region.Continents, ", "), strings.Join(regions.Names(), ", "))
		}
	}
	for i, f := range p.Flavors {
		f = Flavor{canonical(f.Type), canonical(f.Name)}
		p.Flavors[i] = f
		if f.Type != "cpu" && f.Type != "gpu" || f.Name == "" {
			return errs.Invalidf("spec.flavors[%d] needs the type cpu or gpu, and a name such as x86 or t4", i)
		}
	}
	for i, kind := range p.ResourceTypes {
		if p.ResourceTypes[i] = canonical(kind); !slices.Contains([]string{"model", "agent", "function", "job"}, p.ResourceTypes[i]) {
			return errs.Invalidf("spec.resourceTypes: policies apply to model, agent, function and job, not to %.40q", kind)
		}
	}
	m := &p.MaxTokens
	if p.Type == typeTokens {
		m.Granularity, m.Step = strings.TrimSuffix(canonical(m.Granularity), "s"), max(m.Step, 1)
		if _, known := units[m.Granularity]; !known {
			return errs.Invalidf("spec.maxTokens.granularity must be minute, hour, day or month")
		} else if max(m.Input, m.Output, m.Total) == 0 {
			return errs.Invalidf("set input, output or total in spec.maxTokens")
		}
	}
	return nil
}
