package drive

import (
	"context"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func (s *Service) settingRoutes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/settings", ID: "GetDriveSettings", Access: api.Workload,
			Doc: "Get the settings of a drive that differ from their defaults.", Reply: meta.Settings{}, Do: s.settings,
		},
		{
			Method: http.MethodPut, Path: "/drives/{driveName}/settings", ID: "SetDriveSettings",
			Doc: "Change settings of a drive. What is left out stays.", Body: meta.Settings{}, Reply: meta.Settings{}, Do: s.setSettings,
		},
	}
}

func (s *Service) settings(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toDescribe)
	if err != nil {
		return nil, err
	}
	return s.Meta.Settings(ctx, s.info(r).Name)
}

func (s *Service) setSettings(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toChangeSettings)
	if err != nil {
		return nil, err
	}
	current, err := s.Meta.Settings(ctx, s.info(r).Name)
	if err != nil {
		return nil, err
	}
	change := meta.SettingsChange{To: *req.Body.(*meta.Settings)}
	for _, setting := range change.To.Differing(current) { // so a client can send back an operator's settings
		if sent := req.Sent(setting.JSON); sent != nil && string(sent) != "null" {
			change.Names = append(change.Names, setting.Name)
		}
	}
	if err := authorizeSettings(change); err != nil {
		return nil, err
	}
	if err := s.Meta.SetSettings(ctx, s.info(r).Name, change); err != nil {
		return nil, err
	}
	return s.Meta.Settings(ctx, s.info(r).Name)
}

func (c relay) changeSettings(ctx context.Context, call *meta.SettingsCall) (meta.Empty, error) {
	if err := authorizeSettings(call.SettingsChange); err != nil {
		return meta.Empty{}, err
	}
	return forwardIf[meta.Empty](ctx, c, toChangeSettings, call.Drive, &call.Group, call)
}

// sharePages answers the command line of release 0.6.
func (c relay) sharePages(ctx context.Context, call *meta.SharedPagesCall) (meta.Empty, error) {
	return forwardIf[meta.Empty](ctx, c, toChangeSettings, call.Drive, &call.Group, call)
}

func authorizeSettings(change meta.SettingsChange) error {
	changed, err := change.Changed()
	for _, s := range changed {
		if s.NeedsClusterKey {
			return errs.E("", errs.Access, "changing "+s.JSON+" needs the cluster key; an API key is not enough", nil).
				WithHint("use `agentdrive drive set NAME --" + s.Name + "`")
		}
	}
	return err
}
