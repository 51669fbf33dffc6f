package model

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"agentdrive/controlplane/internal/outbound"
	"agentdrive/internal/errs"
)

// Keys of a provider's connection.
const (
	apiKey      = "apiKey"
	streamUsage = "streamUsage"
	allPaths    = "allPaths"
)

const chatCompletions = "chat/completions"

// provider says how to reach one API.
type provider struct {
	name string
	// origin is empty if each connection has its own. root is the path below it, and
	// the default for an endpoint that has none.
	origin, root string
	// keyHeader takes the key in place of "Authorization: Bearer".
	keyHeader string
	// version is set for an API of its own kind, where clients choose the version.
	// It is the default one. Its OpenAI-compatible part is at compatible, if it has one.
	version, compatible string
	publisher           string // precedes "models/" in a path
	// asksUsage means that a stream reports usage only with stream_options.include_usage.
	// Some of the others reject that field.
	asksUsage  bool
	apiVersion string // default of the query parameter api-version
}

var providers = []provider{
	{name: "openai", origin: "https://api.openai.com", root: "/v1", asksUsage: true},
	{name: "anthropic", origin: "https://api.anthropic.com", keyHeader: "X-Api-Key", version: "v1", compatible: "v1", asksUsage: true},
	{name: "mistral", origin: "https://api.mistral.ai", root: "/v1"},
	{name: "cohere", origin: "https://api.cohere.com", version: "v2", compatible: "compatibility/v1", asksUsage: true},
	{name: "xai", origin: "https://api.x.ai", root: "/v1", asksUsage: true},
	{name: "deepseek", origin: "https://api.deepseek.com", root: "/v1", asksUsage: true},
	{
		name: "gemini", origin: "https://generativelanguage.googleapis.com",
		keyHeader: "X-Goog-Api-Key", version: "v1beta", compatible: "v1beta/openai", asksUsage: true,
	},
	{name: "groq", origin: "https://api.groq.com", root: "/openai/v1"},
	{name: "cerebras", origin: "https://api.cerebras.ai", root: "/v1"},
	{name: "huggingface", origin: "https://router.huggingface.co", root: "/v1", asksUsage: true},
	{name: "azure-openai-service", root: "/openai/v1", keyHeader: "Api-Key", asksUsage: true},
	{name: "azure-ai-inference", root: "/models", keyHeader: "Api-Key", apiVersion: "2024-05-01-preview"},
	{name: "azure-marketplace", root: "/v1"},
	{name: "aws-bedrock", root: "/openai/v1", asksUsage: true},
	{name: "vertexai", origin: "https://aiplatform.googleapis.com", keyHeader: "X-Goog-Api-Key", version: "v1", publisher: "publishers/google/"},
}

// providerOf also knows the model types that share an integration.
func providerOf(name string) (provider, bool) {
	if name == "hf_public_endpoint" || name == "hf_private_endpoint" {
		name = "huggingface"
	}
	i := slices.IndexFunc(providers, func(p provider) bool { return p.name == name })
	if i < 0 {
		return provider{}, false
	}
	return providers[i], true
}

// Integrations describes the connections of the providers.
func Integrations() (list []outbound.Integration) {
	boolean := []string{"true", "false"}
	for _, p := range providers {
		i := outbound.Integration{
			Name: p.name, Use: "model", Secret: []outbound.Field{{Name: apiKey, Required: true}},
			Config: []outbound.Field{
				{Name: outbound.Endpoint, Required: p.origin == ""},
				{Name: streamUsage, Values: boolean},
				{Name: allPaths, Values: boolean},
			},
		}
		if p.origin != "" {
			i.Endpoint = p.origin + p.root
		}
		list = append(list, i)
	}
	return list
}

// upstream is a model at a provider, with the credentials for it.
type upstream struct {
	provider
	connection outbound.Connection
	model      string
}

func (u upstream) wantsUsageOption() bool {
	setting := u.connection.Config[streamUsage]
	return setting == "true" || setting == "" && u.asksUsage
}

// locate returns the URL of an operation, and the headers that authenticate it.
func (u upstream) locate(op operation, query url.Values) (*url.URL, http.Header, error) {
	to, err := url.Parse(cmp.Or(u.connection.Config[outbound.Endpoint], u.origin))
	if err != nil {
		return nil, nil, err
	}
	root, path, keyHeader := cmp.Or(strings.TrimRight(to.Path, "/"), u.root), op.path, u.keyHeader
	if _, method, ok := strings.Cut(path, ":"); ok && strings.HasPrefix(path, "models/") { // Gemini
		path = u.publisher + "models/" + strings.TrimPrefix(u.model, "models/") + ":" + method
	}
	if u.version != "" {
		root = strings.TrimSuffix(root, "/"+u.version)
		if path == chatCompletions || path == "embeddings" {
			if u.compatible == "" {
				return nil, nil, errs.Invalidf("%s has no /%s; use /v1/models/MODEL:generateContent", u.name, path)
			}
			path, keyHeader = u.compatible+"/"+path, ""
		} else if path == "models" && u.name == "cohere" {
			path = "v1/models"
		} else {
			path = cmp.Or(op.version, u.version) + "/" + path
		}
	}
	merged := to.Query()
	for name, values := range query {
		if !merged.Has(name) && name != "key" && name != "token" && name != "debug" {
			merged[name] = values
		}
	}
	if u.apiVersion != "" && !merged.Has("api-version") {
		merged.Set("api-version", u.apiVersion)
	}
	to.Path, to.RawPath, to.RawQuery = root+"/"+path, "", merged.Encode()
	header := http.Header{}
	if key := u.connection.Secret[apiKey]; key != "" && keyHeader != "" {
		header.Set(keyHeader, key)
	} else if key != "" {
		header.Set("Authorization", "Bearer "+key)
	}
	if u.name == "anthropic" {
		header.Set("Anthropic-Version", "2023-06-01")
	}
	return to, header, nil
}
