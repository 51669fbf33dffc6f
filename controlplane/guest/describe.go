package guest

import (
	"strings"
	"time"

	"agentdrive/controlplane/api"
)

// description is what the OpenAPI document says of a route, besides the parameters in routeParams.
type description struct {
	id, doc     string
	body, reply any
}

// fileOrDirectory is what GET /filesystem/* returns as JSON: the fields of a fileInfo, or those of a directory.
type fileOrDirectory struct {
	Path           string         `json:"path"`
	Name           string         `json:"name"`
	Content        string         `json:"content" doc:"Of a file, as are the following fields"`
	Permissions    string         `json:"permissions" doc:"In octal"`
	Size           int64          `json:"size"`
	LastModified   time.Time      `json:"lastModified"`
	Owner          string         `json:"owner"`
	Group          string         `json:"group"`
	Files          []fileInfo     `json:"files" doc:"Of a directory"`
	Subdirectories []subdirectory `json:"subdirectories" doc:"Of a directory"`
}

// healthSummary has the fields of /health that are meant for clients.
type healthSummary struct {
	Status        string  `json:"status"`
	Version       string  `json:"version"`
	UptimeSeconds float64 `json:"uptimeSeconds"`
}

// descriptions has the routes for clients, by method and pattern.
var descriptions = map[string]description{
	"GET /health":   {"GetSandboxHealth", "Get the version and uptime of the sandbox's API server.", nil, healthSummary{}},
	"POST /upgrade": {"UpgradeSandboxServer", "Replace the API server by the host's version, and keep the processes.", upgradeRequest{}, done{}},

	"GET /filesystem/*":                {"ReadSandboxPath", "Read a file, or list a directory. With download=true, the answer is the file's bytes.", nil, fileOrDirectory{}},
	"PUT /filesystem/*":                {"WriteSandboxPath", "Write a text file, or create a directory.", writeRequest{}, done{}},
	"DELETE /filesystem/*":             {"DeleteSandboxPath", "Delete a file or directory.", nil, done{}},
	"GET /filesystem/tree/*":           {"ReadSandboxTree", "List a directory tree, optionally with the content of its files.", nil, directory{}},
	"PUT /filesystem/tree/*":           {"WriteSandboxTree", "Write several text files below a directory.", treeRequest{}, directory{}},
	"DELETE /filesystem/tree/*":        {"DeleteSandboxTree", "Delete a directory.", nil, done{}},
	"POST /filesystem-copy":            {"CopySandboxPath", "Copy a file or directory to a name that does not exist.", copyRequest{}, done{}},
	"GET /filesystem-find/*":           {"FindSandboxFiles", "Find files or directories by name.", nil, foundNames{}},
	"GET /filesystem-search/*":         {"SearchSandboxPaths", "Rank paths by their likeness to a query.", nil, rankedNames{}},
	"GET /filesystem-content-search/*": {"SearchSandboxContent", "Find the lines that contain a text.", nil, foundLines{}},
	"GET /watch/filesystem/*":          {"WatchSandboxFiles", "Stream the changes in a directory as lines of JSON. End the path with /** for its whole tree.", nil, api.Text("")},

	"GET /filesystem-multipart":              {"ListSandboxUploads", "List the unfinished uploads.", nil, uploadList{}},
	"POST /filesystem-multipart/initiate/*":  {"StartSandboxUpload", "Start to upload a file in parts.", uploadRequest{}, startedUpload{}},
	"PUT /filesystem-multipart/{}/part":      {"UploadSandboxPart", "Store one part of an upload.", api.FileForm{}, uploadedPart{}},
	"GET /filesystem-multipart/{}/parts":     {"ListSandboxUploadParts", "List the stored parts of an upload.", nil, partList{}},
	"POST /filesystem-multipart/{}/complete": {"CompleteSandboxUpload", "Join the parts into the file.", completionRequest{}, done{}},
	"DELETE /filesystem-multipart/{}/abort":  {"AbortSandboxUpload", "Delete an upload and its parts.", nil, done{}},

	"GET /process":                {"ListSandboxProcesses", "List the processes.", nil, []processResponse{}},
	"POST /process":               {"StartSandboxProcess", "Run a shell command.", processRequest{}, processResponse{}},
	"GET /process/{}":             {"GetSandboxProcess", "Get a process by its name or ID.", nil, processResponse{}},
	"DELETE /process/{}":          {"StopSandboxProcess", "Send SIGTERM to a process.", nil, done{}},
	"DELETE /process/{}/kill":     {"KillSandboxProcess", "Send SIGKILL to a process.", nil, done{}},
	"GET /process/{}/wait":        {"WaitForSandboxProcess", "Get a process when it has ended, or after timeout seconds.", nil, processResponse{}},
	"GET /process/{}/logs":        {"GetSandboxProcessLogs", "Get the output of a process.", nil, processLogs{}},
	"GET /process/{}/logs/stream": {"StreamSandboxProcessLogs", "Stream the output of a process until it ends.", nil, api.Text("")},
	"POST /process/{}/stdin":      {"WriteSandboxProcessInput", "Write to the input of a process that was started with stdin.", api.Bytes{}, done{}},
	"DELETE /process/{}/stdin":    {"CloseSandboxProcessInput", "Close the input of a process.", nil, done{}},

	"GET /network/process/{}/ports":      {"ListSandboxProcessPorts", "List the sockets of a process ID.", nil, portList{}},
	"POST /network/process/{}/monitor":   {"MonitorSandboxProcessPorts", "Call a URL for each port that a process ID opens.", monitorRequest{}, done{}},
	"DELETE /network/process/{}/monitor": {"StopSandboxPortMonitor", "Stop reporting the ports of a process ID.", nil, done{}},

	"PUT /codegen/fastapply/*": {"ApplySandboxEdit", "Have a model merge an edit into a file.", editRequest{}, appliedEdit{}},
	"GET /codegen/reranking/*": {"RankSandboxFiles", "Have a model rank files by their relevance to a query.", nil, ranking{}},
}

// paramTypes has the query parameters that are not strings.
var paramTypes = func() map[string]api.Param {
	types := map[string]api.Param{}
	for name := range strings.FieldsSeq("partNumber maxResults contextLines maxFiles maxBytes timeout tokenLimit") {
		types[name] = api.Param{Integer: true}
	}
	for name := range strings.FieldsSeq("excludeHidden caseSensitive recursive content download") {
		types[name] = api.Param{Enum: []string{"true", "false"}}
	}
	return types
}()

// Routes describes the sandbox API for api.Options.Sandbox.
func Routes() (routes []api.Route) {
	for _, r := range new(Handler).table() {
		key := r.method + " " + r.pattern
		d, ok := descriptions[key]
		if !ok {
			continue
		}
		route := api.Route{Method: r.method, Path: strings.NewReplacer("{}", "{id}", "*", "{path}").Replace(r.pattern), ID: d.id, Doc: d.doc, Body: d.body, Reply: d.reply}
		for name := range strings.FieldsSeq(routeParams[key]) {
			param := paramTypes[name]
			param.Name = name
			route.Query = append(route.Query, param)
		}
		routes = append(routes, route)
	}
	return routes
}
