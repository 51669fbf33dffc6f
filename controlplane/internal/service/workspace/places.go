package workspace

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/region"
)

// Location describes where the workloads of a region run.
type Location struct {
	Continent string   `json:"continent"`
	Country   string   `json:"country"`
	Location  string   `json:"location"`
	Region    string   `json:"region"`
	Status    string   `json:"status" enum:"healthy"`
	Flavors   []Flavor `json:"flavors"`
}

// Flavor is a kind of processor.
type Flavor struct {
	Name string `json:"name"`
	Type string `json:"type" enum:"cpu,gpu"`
}

// Configuration lists the regions and locations that an installation offers.
type Configuration struct {
	Continents       []Named  `json:"continents"`
	Countries        []Named  `json:"countries"`
	PrivateLocations []Named  `json:"privateLocations"`
	Regions          []Region `json:"regions"`
	DetectedRegion   string   `json:"detectedRegion"`
}

// Named is a continent, country or private location in a Configuration.
type Named struct {
	Name        string `json:"name"`
	DisplayName string `json:"displayName,omitempty"`
}

// Region describes a region, under the name that drives and sandboxes use.
type Region struct {
	Name            string `json:"name"`
	Location        string `json:"location"`
	DrivesAvailable bool   `json:"drivesAvailable"`
	ProxyAvailable  bool   `json:"proxyAvailable"`
	EgressAvailable bool   `json:"egressAvailable"`

	DriveURL *DriveURL `json:"agentDrivePublicUrl,omitempty"`
}

// DriveURL is an object, because the Python SDK fails on a string.
type DriveURL struct {
	S3Endpoint string `json:"s3Endpoint"`
}

func (s *Service) locations(context.Context, *api.Request) (any, error) {
	list := []Location{}
	for _, name := range s.Regions {
		var at region.Location
		if s.Locate != nil {
			at = s.Locate(name)
		}
		list = append(list, Location{
			Continent: at.Continent, Country: at.Country, Location: name, Region: name,
			Status: "healthy", Flavors: []Flavor{{Name: "cpu", Type: "cpu"}},
		})
	}
	return list, nil
}

func (s *Service) configuration(_ context.Context, req *api.Request) (any, error) {
	c := Configuration{Continents: []Named{}, Countries: []Named{}, PrivateLocations: []Named{}, Regions: []Region{}}
	for _, name := range s.Regions {
		r := Region{Name: name, Location: name, DrivesAvailable: true, ProxyAvailable: true, EgressAvailable: s.EgressAvailable}
		if s.S3Endpoint != nil {
			r.DriveURL = &DriveURL{s.S3Endpoint(req.Base)}
		}
		c.Regions = append(c.Regions, r)
	}
	if len(s.Regions) > 0 {
		c.DetectedRegion = s.Regions[0]
	}
	return c, nil
}
