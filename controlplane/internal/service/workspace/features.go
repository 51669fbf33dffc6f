package workspace

import (
	"context"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/object"
)

// Features serves the feature flags that clients test. They are the same in all
// workspaces, and an unknown flag is off.
type Features struct {
	Flags map[string]bool `json:"features"`
}

// Feature is the state of one flag.
type Feature struct {
	Key         string `json:"featureKey"`
	Enabled     bool   `json:"enabled"`
	EvaluatedAt string `json:"evaluatedAt"`
}

// Routes implements api.Service.
func (f Features) Routes() []api.Route {
	return []api.Route{
		{Method: http.MethodGet, Path: "/features", ID: "GetWorkspaceFeatures", Doc: "List feature flags.", Reply: Features{},
			Do: func(context.Context, *api.Request) (any, error) { return f, nil }},
		{Method: http.MethodGet, Path: "/features/{featureKey}", ID: "TestFeatureFlag", Doc: "Get one feature flag.", Reply: Feature{}, Do: f.read,
			Query: []api.Param{{Name: "account", Doc: "All accounts have the same flags"}}},
	}
}

func (f Features) read(_ context.Context, req *api.Request) (any, error) {
	key := req.Path["featureKey"]
	return Feature{Key: key, Enabled: f.Flags[key], EvaluatedAt: object.Time(time.Now())}, nil
}
