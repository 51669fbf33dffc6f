// Package platform is the benchmarks' client for drives and sandboxes.
package platform

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"
)

// Client speaks to the platform that `agentdrive env` names.
type Client struct {
	api, key, workspace string
	http                http.Client
}

// New returns a client for the variables that `agentdrive env` has printed.
func New(env map[string]string, transport http.RoundTripper) Client {
	return Client{env["BL_API_URL"], env["BL_API_KEY"], env["BL_WORKSPACE"], http.Client{Transport: transport}}
}

// FromEnvironment returns a client for the platform in BL_API_URL.
func FromEnvironment() (Client, error) {
	c := Client{os.Getenv("BL_API_URL"), os.Getenv("BL_API_KEY"), os.Getenv("BL_WORKSPACE"), http.Client{}}
	if c.api == "" || c.key == "" {
		return c, errors.New(`no platform is named: run eval "$(agentdrive env)" first`)
	}
	return c, nil
}

// call sends in and decodes the answer into out; nil: nothing.
func (c Client) call(ctx context.Context, method, url string, in, out any) error {
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return err
		}
		body = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Blaxel-Authorization", "Bearer "+c.key)
	req.Header.Set("X-Blaxel-Workspace", c.workspace)
	res, err := c.http.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		return err
	}
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s: %s", method, url, res.Status, text)
	}
	if out == nil {
		return nil
	}
	return json.Unmarshal(text, out)
}

// CreateDrive creates an empty drive.
func (c Client) CreateDrive(ctx context.Context, name string) error {
	in := map[string]any{"metadata": map[string]string{"name": name}, "spec": struct{}{}}
	return c.call(ctx, http.MethodPost, c.api+"/drives", in, nil)
}

// Fork forks a drive.
func (c Client) Fork(ctx context.Context, drive, name string) error {
	return c.call(ctx, http.MethodPost, c.api+"/drives/"+drive+"/fork", map[string]string{"targetName": name}, nil)
}

// CreateSandbox creates a sandbox with memory MiB, and returns the URL of its API.
func (c Client) CreateSandbox(ctx context.Context, name, image string, memory int) (string, error) {
	return c.CreateLabeled(ctx, name, image, memory, nil)
}

// InStandby reports whether a sandbox is frozen.
func (c Client) InStandby(ctx context.Context, name string) (bool, error) {
	var answer struct{ State string }
	err := c.call(ctx, http.MethodGet, c.api+"/sandboxes/"+name, nil, &answer)
	return answer.State == "STANDBY", err
}

// CreateLabeled is CreateSandbox with labels.
func (c Client) CreateLabeled(ctx context.Context, name, image string, memory int, labels map[string]string) (string, error) {
	var answer struct{ Metadata struct{ URL string } }
	in := map[string]any{
		"metadata": map[string]any{"name": name, "labels": labels},
		"spec":     map[string]any{"runtime": map[string]any{"image": image, "memory": memory}},
	}
	err := c.call(ctx, http.MethodPost, c.api+"/sandboxes", in, &answer)
	return answer.Metadata.URL, err
}

// Delete removes the resource at a path of the API, unless it does not exist.
func (c Client) Delete(ctx context.Context, path string) error {
	err := c.call(ctx, http.MethodDelete, c.api+path, nil, nil)
	if err != nil && strings.Contains(err.Error(), ": 404 ") {
		return nil
	}
	return err
}

// Mount mounts a drive in the sandbox at url, as sandbox.drives.mount does.
func (c Client) Mount(ctx context.Context, url, drive, dir string) error {
	return c.call(ctx, http.MethodPost, url+"/drives/mount", map[string]string{"driveName": drive, "mountPath": dir}, nil)
}

// Unmount undoes Mount.
func (c Client) Unmount(ctx context.Context, url, dir string) error {
	return c.call(ctx, http.MethodDelete, url+"/drives/mount"+dir, nil, nil)
}

// Run runs a shell command in the sandbox at url. The command must succeed.
func (c Client) Run(ctx context.Context, url, command string) error {
	_, err := c.Output(ctx, url, command)
	return err
}

// Output is Run, and returns the command's standard output.
func (c Client) Output(ctx context.Context, url, command string) (string, error) {
	var done struct {
		Status, Logs, Stdout string
		ExitCode             int
	}
	name := strings.ToLower(rand.Text())
	in := map[string]any{"name": name, "command": command, "waitForCompletion": true}
	err := c.call(ctx, http.MethodPost, url+"/process", in, &done)
	if err != nil && strings.Contains(err.Error(), "is still running") { // the sandbox waits for a minute only
		err, done.Status = nil, "running"
	}
	for err == nil && done.Status == "running" {
		time.Sleep(100 * time.Millisecond)
		err = c.call(ctx, http.MethodGet, url+"/process/"+name, nil, &done)
	}
	if err != nil {
		return "", err
	}
	if done.Status != "completed" || done.ExitCode != 0 {
		return "", fmt.Errorf("%s with exit code %d: %s", done.Status, done.ExitCode, done.Logs)
	}
	return done.Stdout, nil
}
