//go:build long

package hub

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/internal/testing/testnet"
)

func TestMain(m *testing.M) {
	testnet.Isolate()
	m.Run()
}

// TestPublishedPackages starts each server without a network, with made-up credentials.
func TestPublishedPackages(t *testing.T) {
	testnet.Need(t) // it runs other people's servers
	dir := t.TempDir()
	install := []string{"npm", "install", "--prefix", dir, "--ignore-scripts", "--no-audit", "--no-fund"}
	for _, e := range catalog[1:] { // after code mode
		install = append(install, e.pkg)
	}
	install = testnet.Installer(install...)
	if out, err := exec.Command(install[0], install[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, e := range catalog[1:] {
		t.Run(e.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			server := exec.CommandContext(ctx, "env", strings.Fields(e.command)...)
			server.Dir, server.Stderr, server.Env = dir, t.Output(), []string{"HOME=" + dir, "PATH=" + dir + "/node_modules/.bin:" + os.Getenv("PATH")}
			for _, f := range fields(e.secret + " " + e.config) {
				if f.Required {
					server.Env = append(server.Env, f.Name+"=made-up")
				}
			}
			client := mcp.NewClient(&mcp.Implementation{Name: "test", Version: "1"}, nil)
			session, err := client.Connect(ctx, &mcp.CommandTransport{Command: server, TerminateDuration: time.Second},
				&mcp.ClientSessionOptions{ProtocolVersion: "2025-11-25"})
			if err != nil {
				t.Fatal(err)
			}
			defer session.Close()
			if list, err := session.ListTools(ctx, nil); err != nil || len(list.Tools) == 0 {
				t.Errorf("no tools: %v", err)
			}
		})
	}
}
