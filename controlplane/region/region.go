// Package region knows the names of the places where things run. A region has
// a name and perhaps others that mean the same place, so that programs written
// for another installation find theirs.
//
// This package is not a supported API.
package region

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// Default is the name of the region of an installation that configures none.
const Default = "local"

// DefaultWithAliases is the default configuration. The region names in the public
// SDKs and their documentation are aliases, so their examples run unchanged.
const DefaultWithAliases = Default + "=us-was-1=us-pdx-1=eu-lon-1=eu-fra-1=eu-dub-1"

// Regions are the regions of an installation, the default one first. Immutable.
type Regions struct {
	places    [][]string
	locations map[int]Location // by index in places
}

var word = regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)*$`)

// Parse reads regions as NAME[=ALIAS...],...: "local=us-was-1,lab" are two
// regions, and local can be called us-was-1.
func Parse(text string) (Regions, error) {
	var r Regions
	seen := map[string]bool{}
	for place := range strings.SplitSeq(text, ",") {
		names := strings.Split(strings.TrimSpace(place), "=")
		for _, n := range names {
			if !word.MatchString(n) {
				return Regions{}, errs.E("regions", errs.Usage, fmt.Sprintf("invalid region name %q", n), nil).
					WithHint("use comma-separated lower-case names, with aliases after =, such as local=us-was-1")
			}
			if seen[n] {
				return Regions{}, errs.E("regions", errs.Usage, fmt.Sprintf("region %s is listed twice", n), nil)
			}
			seen[n] = true
		}
		r.places = append(r.places, names)
	}
	return r, nil
}

// Default is the region of what asks for none.
func (r Regions) Default() string { return r.places[0][0] }

// Names lists all names, aliases too.
func (r Regions) Names() []string { return slices.Concat(r.places...) }

// Choose returns name, or the default for "". errs.Invalid for one that is not
// configured, naming those that are.
func (r Regions) Choose(name string) (string, error) {
	if name == "" {
		return r.Default(), nil
	}
	if r.place(name) < 0 {
		return "", errs.E("region", errs.Invalid, fmt.Sprintf("unknown region %q; available: %s", name, strings.Join(r.Names(), ", ")), nil).
			WithHint("an administrator can add regions and aliases with --regions")
	}
	return name, nil
}

// Name returns the region of which name is an alias, or else name. "" is the default.
func (r Regions) Name(name string) string {
	if name == "" {
		return r.Default()
	} else if i := r.place(name); i >= 0 {
		return r.places[i][0]
	}
	return name
}

// Same tells whether two names mean one place. A name that is not configured
// any more means only itself.
func (r Regions) Same(a, b string) bool {
	return a == b || r.place(a) >= 0 && r.place(a) == r.place(b)
}

func (r Regions) place(name string) int {
	return slices.IndexFunc(r.places, func(names []string) bool { return slices.Contains(names, name) })
}
