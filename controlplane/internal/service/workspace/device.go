package workspace

import (
	"context"
	"html/template"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
)

const (
	devicePath = "/login/device"
	letInPath  = "/login/device/let-in"
)

// DeviceRequest begins the login of a program without a credential.
type DeviceRequest struct {
	ClientID string `json:"client_id,omitempty"`
	Scope    string `json:"scope,omitempty"`
}

// DeviceLogin says how a person lets the program in, and how it asks for tokens.
type DeviceLogin struct {
	DeviceCode string `json:"device_code"`
	UserCode   string `json:"user_code"`
	URL        string `json:"verification_uri"`
	FullURL    string `json:"verification_uri_complete"`
	ExpiresIn  int    `json:"expires_in" doc:"Seconds"`
	Interval   int    `json:"interval" doc:"Seconds between questions for tokens"`
}

// LetIn is the form with which a person approves a login.
type LetIn struct {
	UserCode string `json:"user_code"`
	Key      string `json:"key"`
}

func (s *Service) deviceRoutes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodPost, Path: devicePath, ID: "StartDeviceLogin", Doc: "Begin a login that a person confirms in a browser.",
			Access: api.Public, Root: true, Body: DeviceRequest{}, Reply: DeviceLogin{}, Do: s.startDevice,
		},
		{Method: http.MethodGet, Path: devicePath, ID: "ShowDeviceLogin", Doc: "The page on which a person approves a program's login.",
			Access: api.Public, Root: true, Reply: api.HTML(""), Do: s.showDevice,
			Query: []api.Param{{Name: "user_code", Doc: "The code that the program shows"}}},
		{
			Method: http.MethodPost, Path: letInPath, ID: "ConfirmDeviceLogin", Doc: "Approve a program's login.",
			Access: api.Public, Root: true, Body: LetIn{}, Reply: api.HTML(""), Do: s.letIn,
		},
	}
}

func (s *Service) startDevice(ctx context.Context, r *api.Request) (any, error) {
	code, secret, err := s.Directory.StartDeviceFor(ctx, clientOf(r.HTTP))
	if err != nil {
		return nil, err
	}
	at := issuer(r) + devicePath
	return DeviceLogin{
		DeviceCode: secret, UserCode: code, URL: at, FullURL: at + "?user_code=" + url.QueryEscape(code),
		ExpiresIn: int(identity.DeviceLife.Seconds()), Interval: 3,
	}, nil
}

// clientOf names a sandbox or an address. An IPv6 host can choose among those of its /64.
func clientOf(r *http.Request) string {
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	address := from.Addr().Unmap()
	if address.Is6() && address.IsGlobalUnicast() && !address.IsPrivate() { // the pods of a node share a private /64
		return netip.PrefixFrom(address, 64).Masked().String()
	}
	return address.String()
}

var devicePage = template.Must(template.New("device").Parse(`<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>Agent Drive: log in</title>
<style>body{font:16px system-ui;max-width:26em;margin:4em auto;padding:0 1em}input,button{font:inherit;display:block;width:100%;box-sizing:border-box;margin:.3em 0 1em;padding:.5em}</style>
<h1>Agent Drive</h1>
{{if .Done}}<p>{{.Done}}{{else}}
{{with .Fault}}<p role="alert"><b>{{.}}</b>{{end}}
<p>A program is requesting access to your account. Continue only if you just started it and it shows this code.
<form method="post" action="{{.Action}}">
<label>Code <input name="user_code" value="{{.Code}}" required autocomplete="off"></label>
<label>Your API key <input name="key" type="password" required autocomplete="current-password"></label>
<button>Approve</button>
</form>{{end}}
</html>
`))

// deviceView is what the page shows.
type deviceView struct{ Code, Action, Fault, Done string }

func (v deviceView) page() (any, error) {
	var text strings.Builder
	err := devicePage.Execute(&text, v)
	return api.HTML(text.String()), err
}

func (s *Service) showDevice(_ context.Context, r *api.Request) (any, error) {
	return deviceView{Code: r.Query.Get("user_code"), Action: issuer(r) + letInPath}.page()
}

func (s *Service) letIn(ctx context.Context, r *api.Request) (any, error) {
	in := r.Body.(*LetIn)
	name, err := s.Directory.ApproveDevice(ctx, in.UserCode, strings.TrimSpace(in.Key))
	view := deviceView{Code: in.UserCode, Action: issuer(r) + letInPath}
	switch {
	case errs.Is(err, errs.Refused):
		view.Fault = "Invalid API key."
	case errs.Is(err, errs.NotExist):
		view.Fault = "No pending login has this code. Start the login again."
	case err != nil:
		return nil, err
	default:
		view.Done = "The program is logged in as " + name + " now. You can close this page."
	}
	return view.page()
}
