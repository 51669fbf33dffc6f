package guest

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/internal/keepalive"
	"agentdrive/internal/errs"
)

// newMCP builds the handler of /mcp. It runs on first use, to keep idle sandboxes small.
func (h *Handler) newMCP() http.Handler {
	s := mcp.NewServer(&mcp.Implementation{Name: "agentdrive-sandbox", Version: cmp.Or(h.cfg.Version, "dev")},
		&mcp.ServerOptions{Capabilities: &mcp.ServerCapabilities{Tools: &mcp.ToolCapabilities{}}})
	h.addProcessTools(s)
	h.addFileTools(s)
	h.addCodeTools(s)
	return mcp.NewStreamableHTTPHandler(func(*http.Request) *mcp.Server { return s },
		&mcp.StreamableHTTPOptions{Stateless: true, JSONResponse: true, MaxRequestBodyBytes: maxBody})
}

func (h *Handler) serveMCP(c *call) error {
	keepalive.JSON(h.mcp()).ServeHTTP(c.w, c.r)
	return nil
}

// addTool derives the schemas of a tool from its types.
func addTool[In, Out any](s *mcp.Server, name, description string, run func(context.Context, In) (Out, error)) {
	mcp.AddTool(s, &mcp.Tool{Name: name, Description: description}, func(ctx context.Context, _ *mcp.CallToolRequest, in In) (*mcp.CallToolResult, Out, error) {
		out, err := run(ctx, in)
		if hint := errs.HintOf(err); hint != "" {
			err = fmt.Errorf("%w (%s)", err, hint)
		}
		return nil, out, err
	})
}

type executeArgs struct {
	Command           string            `json:"command" jsonschema:"Shell command"`
	Name              string            `json:"name,omitempty" jsonschema:"Name by which to find the process later"`
	WorkingDir        string            `json:"workingDir,omitempty"`
	Env               map[string]string `json:"env,omitempty"`
	WaitForCompletion bool              `json:"waitForCompletion,omitempty" jsonschema:"Wait for the exit code and output, until the timeout or by default 60 seconds"`
	Timeout           *int              `json:"timeout,omitempty" jsonschema:"Seconds after which the process is killed; 0 means never"`
	WaitForPorts      []int             `json:"waitForPorts,omitempty" jsonschema:"Wait until these ports are open"`
	RestartOnFailure  bool              `json:"restartOnFailure,omitempty"`
	MaxRestarts       int               `json:"maxRestarts,omitempty"`
	KeepAlive         bool              `json:"keepAlive,omitempty" jsonschema:"Keep the sandbox out of standby while the process runs"`
	IncludeLogs       *bool             `json:"includeLogs,omitempty" jsonschema:"The default is true"`
}

type processArgs struct {
	Identifier string `json:"identifier" jsonschema:"Name or PID of the process"`
}

type processList struct {
	Processes []processResponse `json:"processes"`
}

type processOutput struct {
	Logs string `json:"logs"`
}

func (h *Handler) addProcessTools(s *mcp.Server) {
	addTool(s, "processExecute", "Run a shell command. The result has the last 64 KiB of each output stream.", h.executeTool)
	addTool(s, "processesList", "List running and recently ended processes, without their output.", func(context.Context, struct{}) (processList, error) {
		list := processList{[]processResponse{}}
		for _, p := range h.processes.List() {
			list.Processes = append(list.Processes, withoutOutput(present(p, 0)))
		}
		return list, nil
	})
	addTool(s, "processGetLogs", "Get the output of a process.", func(_ context.Context, in processArgs) (processOutput, error) {
		p, err := h.processes.Find(in.Identifier)
		if err != nil {
			return processOutput{}, err
		}
		return processOutput{p.Log().Merged(fullLogs)}, nil
	})
	onProcess := func(signal func(*process.Process) error) func(context.Context, processArgs) (processResponse, error) {
		return func(ctx context.Context, in processArgs) (processResponse, error) {
			p, err := h.processes.Find(in.Identifier)
			if err == nil && signal != nil {
				_, err = endAndWait(ctx, p, signal)
			}
			if err != nil {
				return processResponse{}, err
			}
			return present(p, briefLogs), nil
		}
	}
	addTool(s, "processGet", "Get the status of a process.", onProcess(nil))
	addTool(s, "processStop", "Send SIGTERM to a process and its children.", onProcess((*process.Process).Stop))
	addTool(s, "processKill", "Send SIGKILL to a process and its children.", onProcess((*process.Process).Kill))
}

func withoutOutput(r processResponse) processResponse {
	r.Stdout, r.Stderr, r.Logs = "", "", ""
	return r
}

func (h *Handler) executeTool(ctx context.Context, in executeArgs) (out processResponse, err error) {
	req := processRequest{
		Command: in.Command, Name: in.Name, WorkingDir: in.WorkingDir, Env: in.Env, WaitForCompletion: in.WaitForCompletion, Timeout: in.Timeout,
		WaitForPorts: in.WaitForPorts, RestartOnFailure: in.RestartOnFailure, MaxRestarts: in.MaxRestarts, KeepAlive: in.KeepAlive,
	}
	spec, err := h.spec(req)
	if err != nil {
		return out, err
	}
	p, err := h.processes.Start(spec)
	if err != nil {
		return out, err
	}
	err = h.await(ctx, p, req)
	out = present(p, briefLogs)
	if in.IncludeLogs != nil && !*in.IncludeLogs {
		out = withoutOutput(out)
	}
	return out, err
}
