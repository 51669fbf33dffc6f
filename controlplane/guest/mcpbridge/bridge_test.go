package mcpbridge

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

const serverVariable = "MCPBRIDGE_TEST_SERVER"

type word struct {
	Text string `json:"text"`
}

func TestMain(m *testing.M) {
	if os.Getenv(serverVariable) == "" {
		m.Run()
		return
	}
	fmt.Println("Starting up")
	s := mcp.NewServer(&mcp.Implementation{Name: "upper", Version: "1"}, nil)
	mcp.AddTool(s, &mcp.Tool{Name: "upper"}, func(_ context.Context, _ *mcp.CallToolRequest, in word) (*mcp.CallToolResult, word, error) {
		if in.Text == "exit" {
			os.Exit(3)
		}
		if in.Text == "large" {
			fmt.Printf("%s\n", strings.Repeat("x", maxMessage+1))
		}
		fmt.Print("working on ", in.Text, "\n...")
		return nil, word{strings.ToUpper(in.Text)}, nil
	})
	s.AddResource(&mcp.Resource{Name: "note", URI: "note:1"}, func(context.Context, *mcp.ReadResourceRequest) (*mcp.ReadResourceResult, error) {
		return &mcp.ReadResourceResult{Contents: []*mcp.ResourceContents{{Text: "hello"}}}, nil
	})
	_ = s.Run(context.Background(), &mcp.StdioTransport{})
}

func TestClientsShareOneServer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := exec.Command(os.Args[0])
	server.Env = append(os.Environ(), serverVariable+"=1")
	ended := make(chan error, 1)
	go func() { ended <- Run(t.Context(), server, func() (net.Listener, error) { return l, nil }) }()

	var sessions []*mcp.ClientSession
	for _, version := range []string{"", "2025-03-26"} {
		s, err := mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(t.Context(),
			&mcp.StreamableClientTransport{Endpoint: "http://" + l.Addr().String() + "/mcp"}, &mcp.ClientSessionOptions{ProtocolVersion: version})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		sessions = append(sessions, s)
		if tools, err := s.ListTools(t.Context(), nil); err != nil || len(tools.Tools) != 1 {
			t.Errorf("version %q: tools %+v, %v", version, tools, err)
		}
		if note, err := s.ReadResource(t.Context(), &mcp.ReadResourceParams{URI: "note:1"}); err != nil || note.Contents[0].Text != "hello" {
			t.Errorf("version %q: resource %+v, %v", version, note, err)
		}
		if _, err := s.CallTool(t.Context(), &mcp.CallToolParams{Name: "typo"}); !strings.Contains(fmt.Sprint(err), "unknown tool") {
			t.Errorf("version %q: unknown tool: %v", version, err)
		}
	}
	if _, err := sessions[0].CallTool(t.Context(), &mcp.CallToolParams{Name: "upper", Arguments: word{"large"}}); err != nil {
		t.Errorf("after a long stray line: %v", err)
	}
	var calls sync.WaitGroup
	for i := range 20 {
		calls.Go(func() {
			res, err := sessions[i%2].CallTool(t.Context(), &mcp.CallToolParams{Name: "upper", Arguments: word{fmt.Sprint("a", i)}})
			if err != nil || fmt.Sprint(res.StructuredContent) != fmt.Sprintf("map[text:A%d]", i) {
				t.Errorf("call %d: %+v, %v", i, res, err)
			}
		})
	}
	calls.Wait()
	if _, err := sessions[0].CallTool(t.Context(), &mcp.CallToolParams{Name: "upper", Arguments: word{"exit"}}); err == nil {
		t.Error("a call succeeded although the server exited")
	}
	if err := <-ended; !strings.Contains(fmt.Sprint(err), "has exited") {
		t.Errorf("Run returned %v", err)
	}
}

func TestBrokenServerNeverListens(t *testing.T) {
	err := Run(t.Context(), exec.Command("echo", "Starting up"), func() (net.Listener, error) { return nil, errors.New("listened") })
	if !strings.Contains(fmt.Sprint(err), "must speak MCP") {
		t.Errorf("got %v", err)
	}
}

func TestOnlyMessagesReachTheSession(t *testing.T) {
	const (
		reply    = `{"jsonrpc":"2.0","id":1,"result":{}}` + "\n"
		indented = "{\n  \"jsonrpc\": \"2.0\",\n  \"id\": 1,\n  \"result\": {\n  }\n}\n"
		refused  = `{"jsonrpc":"2.0","id":7,"error":{"code":-32603,"message":"the result exceeds 16 MiB; return less, or write it to a drive"}}` + "\n"
		withNaN  = `{"jsonrpc": "2.0", "id": 7, "result": {"mean": NaN}}` + "\n"
		invalid  = `{"jsonrpc":"2.0","id":7,"error":{"code":-32603,"message":"the server's response is not valid JSON-RPC; see the function's log"}}` + "\n"
		logged   = `got {"jsonrpc":"2.0","id":7,"method":"tools/call","params":{}}` + "\n" + `{"upstream":{"jsonrpc":"2.0","id":7,"result":{}}}` + "\n"
		dropped  = "dropped a line of more than 16 MiB on stdout\n"
	)
	large := `{"id":8,"text":"` + strings.Repeat("x", 17<<20) + `}","more":{"id":9}}`
	for _, c := range []struct{ stdout, messages, log string }{
		{"text\r\n\n42\n{\"id\":1}\n{\n", "", "text\n42\n{\"id\":1}\n{\n"},
		{`{"id":1} 50%`, "", "{\"id\":1} 50%\n"},
		{withNaN, invalid, withNaN},
		{logged, "", logged},
		{strings.TrimSpace(reply) + "done\n", reply, "done\n"},
		{indented, indented, ""},
		{`{"jsonrpc": "2.0", "id": 7, "result": ` + large + "}\n", refused, dropped},
		{`...{"result":` + large + `,"jsonrpc":"2.0","id":7}` + "\n", refused, dropped},
		{`{"jsonrpc":"2.0","id":7,"method":"ping","params":` + large + "}\n", "", dropped},
	} {
		var messages, log strings.Builder
		filterOutput(strings.NewReader(c.stdout+reply), &messages, &log)
		if messages.String() != c.messages+reply || log.String() != c.log {
			t.Errorf("%.60q: messages %.300q, log %.300q", c.stdout, &messages, &log)
		}
	}
}
