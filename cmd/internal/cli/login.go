package cli

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"

	"golang.org/x/term"

	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/pathprobe"
	"agentdrive/metaserver/health"
)

func loginCommands(in *Input) []*Command {
	return []*Command{
		{
			Name: "login", Run: runLogin, Summary: "use an installation with an API key",
			Help: `Checks the key and saves it in ~/.config/agentdrive. The key comes from BL_API_KEY, or else from standard
input or a prompt. Without URL, the command shows the account that is in use.

The commands for files, drives, sandboxes and deployments then work with the rights of that account, through the
ports of the API and the gateway. Setting BL_API_URL and BL_API_KEY has the same effect without a login, and takes precedence.

A cluster in ./data takes precedence over both, and so does one that --data, --servers, --proxy, --key or --token-file selects.`,
			Args: []Arg{{Name: "URL", Optional: true, Help: "of the API or the console"}},
			Flags: []Flag{
				{Name: "workspace", To: stringVar(&in.workspace), Value: "NAME", NoEnv: true, Help: "workspace to use (default: BL_WORKSPACE, or else that of the key)"},
				in.timeoutFlag("the API"),
			},
			Examples: []Example{{"agentdrive login https://api.example.org", ""}, {"agentdrive login http://10.0.0.1:7400 <key.txt", ""}},
		},
		{
			Name: "logout", Run: runLogout, Summary: "remove the saved API key",
			Help: "The key itself stays valid, and mounts that use it keep running. Delete the key in the console to end those.",
		},
	}
}

func runLogin(ctx context.Context, a *App, in *Input) error {
	c, err := a.loginClient(ctx, in)
	if err != nil {
		return err
	}
	c.Workspace = cmp.Or(in.workspace, c.Workspace)
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	account, err := c.Account(ctx)
	if err != nil {
		return err
	}
	c.Workspace = account.Workspace
	if len(in.Args) > 0 || in.workspace != "" {
		home, err := in.home()
		if err == nil {
			err = home.Save(c)
		}
		if err != nil {
			return err
		}
	}
	if used, err := in.userAccount(); err != nil || used != nil && (used.API != c.API || used.Key != c.Key || cmp.Or(used.Workspace, c.Workspace) != c.Workspace) {
		a.note("agentdrive: warning: BL_API_URL, BL_API_KEY or BL_WORKSPACE overrides this login; unset them to use it")
	}
	if p := probeProxy(ctx, &plane.Part{GatewayURL: cmp.Or(c.Gateway, account.Gateway)}); p != nil {
		a.note("agentdrive: warning: %s; %s", p.Cause, p.Remedy)
	}
	if dir := cmp.Or(lookupEnv(a.Env, dataVariable), defaultData); hasCluster(dir) {
		a.note("agentdrive: warning: commands that you run here use the cluster in %s instead of this account", dir)
	}
	return a.result(map[string]string{"api_url": c.API, "account": account.Name, "workspace": account.Workspace, "role": account.Role},
		"logged in to %s as %s, %s of workspace %s", c.API, quotePath(account.Name), account.Role, account.Workspace)
}

// loginClient returns a client for the URL on the command line, or else for the present account.
func (a *App) loginClient(ctx context.Context, in *Input) (*plane.Client, error) {
	if len(in.Args) == 0 {
		c, err := in.userAccount()
		if c == nil && err == nil {
			err = errs.E("", errs.NotExist, "not logged in", nil).WithHint("run `agentdrive login URL`")
		}
		return c, err
	}
	api, err := plane.APIURL(in.Args[0])
	if err != nil {
		return nil, err
	}
	if u, _ := url.Parse(api); u.Scheme == "http" && !onThisHost(u.Hostname()+":0") && u.Hostname() != "::1" {
		a.note("agentdrive: warning: http sends the API key unencrypted; use https outside a trusted network")
	}
	c := &plane.Client{API: api, Remote: true}
	// Variables that belong to another installation must not send its key here.
	if other, _ := plane.APIURL(in.variable("BL_API_URL")); other == "" || other == api {
		c.Key, c.Workspace = in.variable("BL_API_KEY"), in.variable("BL_WORKSPACE")
	}
	if c.Key != "" {
		a.note("using the key in BL_API_KEY")
		return c, nil
	}
	c.Key, err = a.readAPIKey(ctx)
	return c, err
}

// readAPIKey reads a line from redirected input, or from the terminal without showing it.
func (a *App) readAPIKey(ctx context.Context) (string, error) {
	line := make(chan string, 1)
	if a.Stdin != nil {
		go func() {
			text, _ := bufio.NewReader(a.Stdin).ReadString('\n') // the last line may lack its end
			line <- text
		}()
	} else if state, err := term.GetState(int(os.Stdin.Fd())); err == nil && a.Terminal {
		fmt.Fprint(a.Stderr, "API key: ")
		defer fmt.Fprintln(a.Stderr)
		defer term.Restore(int(os.Stdin.Fd()), state) // after an interruption, the echo is still off
		go func() {
			text, _ := term.ReadPassword(int(os.Stdin.Fd())) // empty if it fails
			line <- string(text)
		}()
	} else {
		line <- ""
	}
	select {
	case <-ctx.Done():
		return "", errs.E("", errs.Canceled, "the login was interrupted", nil)
	case text := <-line:
		if key := strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")); key != "" {
			return key, nil
		}
		return "", usage("no API key given").WithHint("create one in the console, and pass it on standard input or in BL_API_KEY")
	}
}

func runLogout(_ context.Context, a *App, in *Input) error {
	home, err := in.home()
	if err != nil {
		return err
	}
	removed, err := home.Forget()
	if err != nil {
		return err
	}
	if in.variable("BL_API_URL") != "" && in.variable("BL_API_KEY") != "" {
		a.note("agentdrive: warning: commands still use BL_API_URL and BL_API_KEY; unset them")
	}
	return a.result(map[string]bool{"logged_out": removed}, "%s", map[bool]string{true: "logged out", false: "not logged in"}[removed])
}

// probeProxy fills in p.GatewayPaths, and returns a problem if a proxy rewrites them.
func probeProxy(ctx context.Context, p *plane.Part) *health.Problem {
	if p.GatewayURL != "" {
		p.GatewayPaths = pathprobe.Probe(ctx, p.GatewayURL)
	}
	if p.GatewayPaths != pathprobe.Rewritten {
		return nil
	}
	return &health.Problem{Cause: "the proxy at " + p.GatewayURL + " rewrites paths, so sandboxes refuse the SDKs' calls for files", Remedy: pathprobe.Remedy}
}
