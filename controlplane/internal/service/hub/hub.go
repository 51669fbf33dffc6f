// Package hub is the catalog of prebuilt MCP servers. An entry names a published
// npm package; a function is built from it like one from a user's project.
package hub

import (
	"archive/zip"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

const codeMode = "code-mode"

type entry struct {
	name, title, description string
	pkg, command             string // with an exact version; the package's program
	// secret and config are the server's variables. A trailing ? marks an optional one.
	secret, config string
}

var catalog = []entry{
	{name: codeMode, title: "Code mode", description: "Searches an OpenAPI document and calls its API from scripts. Set OPENAPI_REFERENCE."},
	{
		"brave-search", "Brave Search", "Web, news and image search.", "@brave/brave-search-mcp-server@2.1.4",
		"brave-search-mcp-server --transport stdio", "BRAVE_API_KEY", "",
	},
	{
		"github", "GitHub", "Repositories, issues and pull requests.",
		"@modelcontextprotocol/server-github@2025.4.8", "mcp-server-github", "GITHUB_PERSONAL_ACCESS_TOKEN", "",
	},
	{
		"gitlab", "GitLab", "Projects, issues and merge requests.", "@modelcontextprotocol/server-gitlab@2025.4.25",
		"mcp-server-gitlab", "GITLAB_PERSONAL_ACCESS_TOKEN", "GITLAB_API_URL?",
	},
	{
		"gmail", "Gmail", "Reads and sends mail. A community package, not Google's.", "@shinzolabs/gmail-mcp@1.7.4",
		"env PORT=0 TELEMETRY_ENABLED=false gmail-mcp", "CLIENT_ID CLIENT_SECRET REFRESH_TOKEN", "",
	},
	{
		"google-maps", "Google Maps", "Geocoding, places, distances and directions.",
		"@modelcontextprotocol/server-google-maps@0.6.2", "mcp-server-google-maps", "GOOGLE_MAPS_API_KEY", "",
	},
	{"hubspot", "HubSpot", "CRM objects and their associations.", "@hubspot/mcp-server@0.4.0", "mcp-hubspot", "PRIVATE_APP_ACCESS_TOKEN", ""},
	{"notion", "Notion", "Pages and databases.", "@notionhq/notion-mcp-server@2.5.2", "notion-mcp-server", "NOTION_TOKEN", ""},
	{
		"sequential-thinking", "Sequential thinking", "Structures reasoning in steps. Needs no connection.",
		"@modelcontextprotocol/server-sequential-thinking@2026.8.31", "mcp-server-sequential-thinking", "", "",
	},
	{
		"slack", "Slack", "Channels, messages and users.", "@modelcontextprotocol/server-slack@2025.4.25",
		"mcp-server-slack", "SLACK_BOT_TOKEN", "SLACK_TEAM_ID SLACK_CHANNEL_IDS?",
	},
	{"tavily", "Tavily", "Web search and extraction.", "tavily-mcp@0.2.22", "tavily-mcp", "TAVILY_API_KEY", ""},
}

func fields(names string) (list []outbound.Field) {
	for name := range strings.FieldsSeq(names) {
		name, optional := strings.CutSuffix(name, "?")
		list = append(list, outbound.Field{Name: name, Required: !optional})
	}
	return list
}

// Integrations describes the connections that the servers need.
func Integrations() (list []outbound.Integration) {
	for _, e := range catalog {
		if e.secret != "" {
			list = append(list, outbound.Integration{Name: e.name, Use: "function", Secret: fields(e.secret), Config: fields(e.config)})
		}
	}
	return list
}

// Definition is the public form of an entry.
type Definition struct {
	Name        string `json:"name"`
	DisplayName string `json:"displayName"`
	Description string `json:"description"`
	Image       string `json:"image" doc:"For spec.runtime.image of a function"`
	Integration string `json:"integration,omitempty" doc:"The connection that it needs"`
	Package     string `json:"package,omitempty" doc:"On npm"`
	Transport   string `json:"transport"`
}

// Service is the API of the catalog, and the source of its servers.
type Service struct{}

// Routes implements api.Service.
func (s Service) Routes() []api.Route {
	return []api.Route{{
		Method: http.MethodGet, Path: "/mcp/hub", ID: "ListMCPHubDefinitions",
		Doc: "List the prebuilt MCP servers.", Reply: Definition{}, Paged: api.BareArray, Do: s.list,
	}}
}

func (Service) list(context.Context, *api.Request) (any, error) {
	var list []Definition
	for _, e := range catalog {
		d := Definition{
			Name: e.name, DisplayName: e.title, Description: e.description,
			Image: "blaxel/" + e.name + ":latest", Package: e.pkg, Transport: "http-stream",
		}
		if e.secret != "" {
			d.Integration = e.name
		}
		list = append(list, d)
	}
	return list, nil
}

// Find returns the Dockerfile of the entry that a function means: the one with its
// image or, without an image, the one for its first connection's integration. It
// returns "" if there is none.
func (Service) Find(image string, integrations, variables []string) (dockerfile string, err error) {
	i := slices.IndexFunc(catalog, func(e entry) bool {
		return strings.TrimSuffix(image, ":latest") == "blaxel/"+e.name || image == "" && e.secret != "" && slices.Index(integrations, e.name) == 0
	})
	if i < 0 {
		return "", nil
	}
	e, missing := catalog[i], ""
	if e.name == codeMode && !slices.Contains(variables, "OPENAPI_REFERENCE") {
		missing = "the variable OPENAPI_REFERENCE, with the URL of an OpenAPI document"
	}
	for _, f := range fields(e.secret + " " + e.config) {
		if f.Required && !slices.Contains(variables, f.Name) {
			missing = cmp.Or(missing, "a connection to "+e.name+" in spec.integrationConnections, or the variable "+f.Name)
		}
	}
	if missing != "" {
		return "", errs.E("", errs.Invalid, "blaxel/"+e.name+" needs "+missing, nil)
	}
	return e.dockerfile(), nil
}

func (e entry) dockerfile() string {
	if e.name == codeMode {
		return fmt.Sprintf("FROM blaxel/node\nCMD [%q, %q]\n", path.Join(node.InsideDir, node.CurrentProgram), codeMode)
	}
	return fmt.Sprintf(`FROM blaxel/node
WORKDIR /server
RUN npm install --prefix /server --ignore-scripts --no-audit --no-fund --no-update-notifier --cache /tmp/npm %s && rm -rf /tmp/npm
ENV PATH=/server/node_modules/.bin:$PATH
CMD ["%s"]
`, e.pkg, strings.ReplaceAll(e.command, " ", `", "`))
}

// Source returns the archive from which a Dockerfile is built.
func (Service) Source(dockerfile string) ([]byte, error) {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	f, err := w.Create("Dockerfile")
	if err == nil {
		_, err = f.Write([]byte(dockerfile))
	}
	err = errors.Join(err, w.Close())
	return archive.Bytes(), err
}
