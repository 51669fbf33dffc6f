package codemode

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

const (
	maxDocument = 64 << 20
	maxResponse = 16 << 20
)

// API is an OpenAPI document with the credentials for it.
type API struct {
	title    string
	document json.RawMessage
	servers  []*url.URL // scripts reach only their origins; the first is the default
	header   http.Header
	query    url.Values
}

type scheme struct{ Type, Scheme, In, Name string }

// outline is what the server itself needs of a document, in OpenAPI 3 or Swagger 2.
type outline struct {
	Info    struct{ Title string }
	Paths   map[string]json.RawMessage
	Servers []struct {
		URL       string
		Variables map[string]struct{ Default json.RawMessage }
	}
	Components struct{ SecuritySchemes map[string]scheme }

	Host, BasePath      string
	Schemes             []string
	SecurityDefinitions map[string]scheme
}

// Load fetches the document at OPENAPI_REFERENCE and reads the credentials in env.
func Load(ctx context.Context, env map[string]string) (*API, error) {
	source, err := url.Parse(strings.TrimSpace(env["OPENAPI_REFERENCE"]))
	if err != nil || source.Host == "" {
		return nil, fmt.Errorf("set OPENAPI_REFERENCE to the URL of an OpenAPI document")
	}
	a := &API{header: http.Header{}, query: url.Values{}}
	if a.document, err = download(ctx, source.String()); err != nil {
		return nil, fmt.Errorf("OPENAPI_REFERENCE: %w", err)
	}
	var o outline
	_ = json.Unmarshal(a.document, &o) // a field of the wrong type is skipped
	if len(o.Paths) == 0 {
		return nil, fmt.Errorf("OPENAPI_REFERENCE: the document has no paths; use the URL of the JSON or YAML file, not of a web page")
	}
	a.title = cmp.Or(o.Info.Title, "the API")
	for _, text := range o.serverURLs(env["OPENAPI_BASE_URL"]) {
		server, err := source.Parse(text)
		if err != nil {
			return nil, fmt.Errorf("invalid server URL %.200q; set OPENAPI_BASE_URL", text)
		}
		server.User = nil // that of source
		a.servers = append(a.servers, server)
	}
	if o.Components.SecuritySchemes != nil {
		return a, a.authenticate(o.Components.SecuritySchemes, env)
	}
	return a, a.authenticate(o.SecurityDefinitions, env)
}

func (o outline) serverURLs(override string) (list []string) {
	if override != "" {
		return []string{override}
	}
	for _, s := range o.Servers {
		for name, v := range s.Variables {
			s.URL = strings.ReplaceAll(s.URL, "{"+name+"}", strings.Trim(string(v.Default), `"`))
		}
		list = append(list, s.URL)
	}
	switch {
	case len(list) > 0:
		return list
	case o.Host == "":
		return []string{cmp.Or(o.BasePath, "/")}
	case slices.Contains(o.Schemes, "https"):
		return []string{"https://" + o.Host + o.BasePath}
	}
	return []string{"//" + o.Host + o.BasePath}
}

// download returns a JSON or YAML document as JSON.
func download(ctx context.Context, address string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server responded with %s", res.Status)
	}
	text, err := readAtMost(res.Body, maxDocument)
	if text = bytes.TrimPrefix(text, []byte("\ufeff")); err != nil || json.Valid(text) {
		return text, err
	}
	var value any
	if err := yaml.Unmarshal(text, &value); err != nil {
		return nil, fmt.Errorf("the document is neither JSON nor YAML: %.200w", err)
	}
	return json.Marshal(withStringKeys(value))
}

func readAtMost(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(data)) > limit {
		return nil, fmt.Errorf("the response exceeds %d MiB", limit>>20)
	}
	return data, err
}

// withStringKeys converts keys such as the status code 200, which YAML reads as numbers.
func withStringKeys(value any) any {
	switch v := value.(type) {
	case map[any]any:
		out := map[string]any{}
		for key, item := range v {
			out[fmt.Sprint(key)] = withStringKeys(item)
		}
		return out
	case map[string]any:
		for key, item := range v {
			v[key] = withStringKeys(item)
		}
	case []any:
		for i, item := range v {
			v[i] = withStringKeys(item)
		}
	}
	return value
}

var notInVariable = regexp.MustCompile(`[^A-Z0-9]`)

func (a *API) authenticate(schemes map[string]scheme, env map[string]string) error {
	var known []string
	for _, name := range slices.Sorted(maps.Keys(schemes)) {
		variable := "AUTH_" + notInVariable.ReplaceAllString(strings.ToUpper(name), "_")
		known = append(known, variable)
		s, secret := schemes[name], strings.TrimSpace(env[variable])
		switch kind := strings.ToLower(cmp.Or(s.Scheme, s.Type) + " " + s.In); {
		case secret == "":
		case kind == "apikey header":
			a.header.Set(s.Name, secret)
		case kind == "apikey query":
			a.query.Set(s.Name, secret)
		case kind == "apikey cookie":
			a.header.Add("Cookie", s.Name+"="+secret)
		case strings.HasPrefix(kind, "basic "):
			if strings.Contains(secret, ":") { // otherwise it is encoded already
				secret = base64.StdEncoding.EncodeToString([]byte(secret))
			}
			a.header.Set("Authorization", "Basic "+secret)
		case slices.Contains([]string{"bearer", "oauth2", "openidconnect"}, strings.Split(kind, " ")[0]):
			a.header.Set("Authorization", "Bearer "+secret)
		default:
			return fmt.Errorf("%s: the security scheme %q is not supported", variable, strings.TrimSpace(kind))
		}
	}
	for name := range env {
		if strings.HasPrefix(name, "AUTH_") && !slices.Contains(known, name) {
			return fmt.Errorf("%s matches no security scheme of the document; it has: %s", name, cmp.Or(strings.Join(known, ", "), "none"))
		}
	}
	return nil
}

// exchange is a script's request, and then the response to it.
type exchange struct {
	ID      int         `json:"id"`
	Method  string      `json:"method,omitempty"`
	URL     string      `json:"url,omitempty"`
	Status  int         `json:"status,omitempty"`
	Headers [][2]string `json:"headers,omitempty"`
	Body    []byte      `json:"body,omitempty"`
	Error   string      `json:"error,omitempty"`
}

// fetch adds the credentials. It follows no redirect, which could take them elsewhere.
func (a *API) fetch(ctx context.Context, in exchange) (out exchange, err error) {
	req, err := http.NewRequestWithContext(ctx, in.Method, in.URL, bytes.NewReader(in.Body))
	if err != nil {
		return out, err
	}
	if !slices.ContainsFunc(a.servers, func(s *url.URL) bool { return origin(s) == origin(req.URL) }) || strings.EqualFold(in.Method, http.MethodTrace) {
		return out, fmt.Errorf("scripts can reach only %s", a.servers[0])
	}
	for _, h := range in.Headers {
		req.Header.Add(h[0], h[1])
	}
	req.Header.Del("Accept-Encoding")
	maps.Copy(req.Header, a.header)
	if query := req.URL.Query(); len(a.query) > 0 {
		maps.Copy(query, a.query)
		req.URL.RawQuery = query.Encode()
	}
	res, err := http.DefaultTransport.RoundTrip(req)
	if err != nil {
		return out, err
	}
	defer res.Body.Close()
	for name, values := range res.Header {
		out.Headers = append(out.Headers, [2]string{name, string(a.redact([]byte(strings.Join(values, ", "))))})
	}
	body, err := readAtMost(res.Body, maxResponse)
	out.Status, out.Body = res.StatusCode, a.redact(body)
	return out, err
}

// redact removes keys that an API repeats in its links and redirects.
func (a *API) redact(data []byte) []byte {
	for name := range a.query {
		data = bytes.ReplaceAll(data, []byte(url.Values{name: a.query[name]}.Encode()), []byte(url.QueryEscape(name)+"="))
	}
	return data
}

func origin(u *url.URL) string {
	return strings.ToLower(u.Scheme + "://" + u.Hostname() + ":" + cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]))
}
