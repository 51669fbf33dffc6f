package region

import (
	"fmt"
	"regexp"
	"strings"

	"agentdrive/internal/errs"
)

// Continents are the codes of the continents.
var Continents = []string{"af", "an", "as", "eu", "na", "oc", "sa"}

// Location is where a region is. The zero value means unknown.
type Location struct{ Continent, Country string }

var locationForm = regexp.MustCompile(`^([a-z0-9-]+)=(` + strings.Join(Continents, "|") + `)/([a-z]{2})$`)

// WithLocations adds locations, written as REGION=CONTINENT/COUNTRY,...
func (r Regions) WithLocations(text string) (Regions, error) {
	r.locations = map[int]Location{}
	for entry := range strings.FieldsSeq(strings.ReplaceAll(strings.ToLower(text), ",", " ")) {
		m := locationForm.FindStringSubmatch(entry)
		if m == nil {
			return r, errs.E("regions", errs.Usage, fmt.Sprintf("invalid location %.80q", entry), nil).
				WithHint("use a form like local=eu/de; the continents are " + strings.Join(Continents, ", "))
		}
		if _, err := r.Choose(m[1]); err != nil {
			return r, err
		}
		r.locations[r.place(m[1])] = Location{m[2], m[3]}
	}
	return r, nil
}

// Location returns where a region is.
func (r Regions) Location(name string) Location { return r.locations[r.place(name)] }
