package workspace

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
)

// TokenRequest asks for tokens, as OAuth has it.
type TokenRequest struct {
	GrantType    string `json:"grant_type" doc:"client_credentials, refresh_token or urn:ietf:params:oauth:grant-type:device_code"`
	ClientID     string `json:"client_id,omitempty" doc:"Or as Basic authorization"`
	ClientSecret string `json:"client_secret,omitempty"`
	RefreshToken string `json:"refresh_token,omitempty"`
	DeviceCode   string `json:"device_code,omitempty"`
}

// Tokens is the answer. Some clients know exactly these fields.
type Tokens struct {
	AccessToken  string `json:"access_token"`
	RefreshToken string `json:"refresh_token"`
	ExpiresIn    int    `json:"expires_in" doc:"Seconds"`
	TokenType    string `json:"token_type"`
}

// Discovery says where tokens come from and how they are checked.
type Discovery struct {
	Issuer        string   `json:"issuer"`
	TokenEndpoint string   `json:"token_endpoint"`
	Keys          string   `json:"jwks_uri"`
	Device        string   `json:"device_authorization_endpoint"`
	Grants        []string `json:"grant_types_supported"`
	Algorithms    []string `json:"id_token_signing_alg_values_supported"`
	Methods       []string `json:"token_endpoint_auth_methods_supported"`
}

// PublicKeys is a set of JSON Web Keys.
type PublicKeys struct {
	Keys []identity.PublicKey `json:"keys"`
}

const (
	tokenPath = "/oauth/token"
	keysPath  = "/.well-known/jwks.json"

	grantClient  = "client_credentials"
	grantRefresh = "refresh_token"
	grantDevice  = "urn:ietf:params:oauth:grant-type:device_code"
)

var grants = []string{grantClient, grantRefresh, grantDevice}

func (s *Service) tokenRoutes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodPost, Path: tokenPath, ID: "CreateToken", Doc: "Get tokens for a client's secret or a refresh token.",
			Access: api.Public, Root: true, Body: TokenRequest{}, Reply: Tokens{}, Do: s.token,
		},
		{
			Method: http.MethodGet, Path: "/.well-known/openid-configuration", ID: "GetOpenIDConfiguration",
			Doc: "Say where tokens come from and how to check them.", Access: api.Public, Root: true, Reply: Discovery{}, Do: s.discover,
		},
		{
			Method: http.MethodGet, Path: keysPath, ID: "GetPublicKeys", Doc: "Get the keys that check tokens.",
			Access: api.Public, Root: true, Reply: PublicKeys{}, Do: s.publicKeys,
		},
	}
}

// issuer is the name of this installation in tokens, for who reaches it at base.
func issuer(r *api.Request) string { return r.Base + "/v0" }

// oauthProblem is an error as OAuth has it.
func oauthProblem(code, message string) error {
	return &api.Problem{Status: http.StatusBadRequest, Message: message, Fields: map[string]any{"error": code, "error_description": message}}
}

func (s *Service) token(ctx context.Context, r *api.Request) (any, error) {
	in := r.Body.(*TokenRequest)
	var (
		got identity.Tokens
		err error
	)
	switch in.GrantType {
	case grantClient:
		id, secret, ok := r.HTTP.BasicAuth()
		if !ok {
			id, secret = in.ClientID, in.ClientSecret
		}
		got, err = s.Directory.Login(ctx, issuer(r), id, secret)
		if errs.Is(err, errs.Refused) {
			err = oauthProblem("invalid_client", "unknown client or wrong secret")
		}
	case grantRefresh:
		got, err = s.Directory.Refresh(ctx, issuer(r), in.RefreshToken)
		if errs.Is(err, errs.Refused) {
			err = oauthProblem("invalid_grant", "invalid or expired refresh token")
		}
	case grantDevice:
		got, err = s.Directory.LoginDevice(ctx, issuer(r), in.DeviceCode)
		if errors.Is(err, identity.ErrWaiting) {
			err = oauthProblem("authorization_pending", err.Error())
		} else if errs.Is(err, errs.Refused) {
			err = oauthProblem("expired_token", "this login has expired; start it again")
		}
	default:
		err = oauthProblem("unsupported_grant_type", "grant_type must be one of "+strings.Join(grants, ", "))
	}
	if err != nil {
		return nil, err
	}
	return Tokens{AccessToken: got.Access, RefreshToken: got.Refresh, ExpiresIn: int(identity.AccessLife.Seconds()), TokenType: "Bearer"}, nil
}

func (s *Service) discover(_ context.Context, r *api.Request) (any, error) {
	at := issuer(r)
	return Discovery{
		Issuer: at, TokenEndpoint: at + tokenPath, Keys: at + keysPath, Device: at + devicePath, Grants: grants,
		Algorithms: []string{"EdDSA"}, Methods: []string{"client_secret_basic", "client_secret_post"},
	}, nil
}

func (s *Service) publicKeys(context.Context, *api.Request) (any, error) {
	return PublicKeys{Keys: s.Directory.PublicKeys()}, nil
}
