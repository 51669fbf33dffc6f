package plane

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// APIURL returns the URL of the REST API, given that or the URL of its host or its console.
// The default scheme is https.
func APIURL(text string) (string, error) {
	full := strings.TrimSpace(text)
	if !strings.Contains(full, "://") {
		full = "https://" + full
	}
	u, err := url.Parse(full)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
		return "", errs.E("", errs.Usage, fmt.Sprintf("%q is not the URL of an API", text), nil).
			WithHint("use a form like https://api.example.org or http://10.0.0.1:7400")
	}
	prefix := strings.TrimSuffix(strings.TrimSuffix(strings.TrimRight(u.EscapedPath(), "/"), "/console"), "/v0")
	return u.Scheme + "://" + strings.ToLower(u.Host) + prefix + "/v0", nil
}

// Home is the directory in which a user's login is kept.
//
//	login.json    the API's URL, the workspace and the API key; 0600
//	python/       makes the Python client find the installation
type Home string

type savedLogin struct {
	API       string `json:"api_url"`
	Workspace string `json:"workspace"`
	Key       string `json:"api_key"`
}

// File returns the path of the saved login.
func (h Home) File() string { return filepath.Join(string(h), "login.json") }

// Save replaces the login.
func (h Home) Save(c *Client) error {
	if err := os.MkdirAll(string(h), 0o700); err != nil {
		return errs.E("login", errs.IO, "", err)
	}
	return atomicfile.WriteJSON(h.File(), savedLogin{c.API, c.Workspace, c.Key})
}

// Load returns a client for the saved login, or nil if there is none.
func (h Home) Load() (*Client, error) {
	var saved savedLogin
	if err := atomicfile.ReadJSON("login", h.File(), &saved, "run `agentdrive login URL` again"); errs.Is(err, errs.NotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &Client{API: saved.API, Workspace: saved.Workspace, Key: saved.Key, Remote: true}, nil
}

// Forget removes the login, and reports whether there was one.
func (h Home) Forget() (bool, error) {
	err := os.Remove(h.File())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, errs.E("logout", errs.IO, "", err)
	}
	return err == nil, nil
}

// Environment is Dir.Environment for the installation and the key of c.
func (h Home) Environment(c *Client, region, pythonPath string) ([]Variable, error) {
	if err := c.checkGateway(); err != nil {
		return nil, err
	}
	python, err := writePython(filepath.Join(string(h), "python"))
	return c.environment(region, python, pythonPath), err
}
