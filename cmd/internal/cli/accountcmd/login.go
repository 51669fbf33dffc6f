// Package accountcmd has the commands that log in to an account and out of it.
package accountcmd

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/survey"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
)

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return []*cli.Command{
		{
			Name: "login", Run: runLogin, Summary: "use an installation with an API key",
			Help: `Checks the key and saves it in ~/.config/agentdrive. The key comes from BL_API_KEY, or else from standard
input or a prompt. Without URL, the command shows the account that is in use.

The commands for files, drives, sandboxes and deployments then work with the rights of that account, through the
ports of the API and the gateway. Setting BL_API_URL and BL_API_KEY has the same effect without a login, and takes precedence.

A cluster in ./data takes precedence over both, and so does one that --data, --servers, --proxy, --key or --token-file selects.`,
			Args: []cli.Arg{{Name: "URL", Optional: true, Help: "of the API or the console"}},
			Flags: []cli.Flag{
				{Name: "workspace", To: cli.StringVar(&in.Workspace), Value: "NAME", NoEnv: true, Help: "workspace to use (default: BL_WORKSPACE, or else that of the key)"},
				in.TimeoutFlag("the API"),
			},
			Examples: []cli.Example{{Line: "agentdrive login https://api.example.org"}, {Line: "agentdrive login http://10.0.0.1:7400 <key.txt"}},
		},
		{
			Name: "logout", Run: runLogout, Summary: "remove the saved API key",
			Help: "The key itself stays valid, and mounts that use it keep running. Delete the key in the console to end those.",
		},
	}
}

func runLogin(ctx context.Context, a *cli.App, in *cli.Input) error {
	c, err := loginClient(ctx, a, in)
	if err != nil {
		return err
	}
	c.Workspace = cmp.Or(in.Workspace, c.Workspace)
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	account, err := c.Account(ctx)
	if err != nil {
		return err
	}
	c.Workspace = account.Workspace
	if len(in.Args) > 0 || in.Workspace != "" {
		home, err := in.Home()
		if err == nil {
			err = home.Save(c)
		}
		if err != nil {
			return err
		}
	}
	if used, err := in.UserAccount(); err != nil || used != nil && (used.API != c.API || used.Key != c.Key || cmp.Or(used.Workspace, c.Workspace) != c.Workspace) {
		a.Note("agentdrive: warning: BL_API_URL, BL_API_KEY or BL_WORKSPACE overrides this login; unset them to use it")
	}
	if p := survey.ProbeProxy(ctx, &plane.Part{GatewayURL: cmp.Or(c.Gateway, account.Gateway)}); p != nil {
		a.Note("agentdrive: warning: %s; %s", p.Cause, p.Remedy)
	}
	if dir := cmp.Or(cli.LookupEnv(a.Env, cli.DataVariable), cli.DefaultData); cli.HasCluster(dir) {
		a.Note("agentdrive: warning: commands that you run here use the cluster in %s instead of this account", dir)
	}
	return a.Result(map[string]string{"api_url": c.API, "account": account.Name, "workspace": account.Workspace, "role": account.Role},
		"logged in to %s as %s, %s of workspace %s", c.API, display.QuotePath(account.Name), account.Role, account.Workspace)
}

// loginClient returns a client for the URL on the command line, or else for the present account.
func loginClient(ctx context.Context, a *cli.App, in *cli.Input) (*plane.Client, error) {
	if len(in.Args) == 0 {
		c, err := in.UserAccount()
		if c == nil && err == nil {
			err = errs.E("", errs.NotExist, "not logged in", nil).WithHint("run `agentdrive login URL`")
		}
		return c, err
	}
	api, err := plane.APIURL(in.Args[0])
	if err != nil {
		return nil, err
	}
	if u, _ := url.Parse(api); u.Scheme == "http" && !cli.OnThisHost(u.Hostname()+":0") && u.Hostname() != "::1" {
		a.Note("agentdrive: warning: http sends the API key unencrypted; use https outside a trusted network")
	}
	c := &plane.Client{API: api, Remote: true}
	// Variables that belong to another installation must not send its key here.
	if other, _ := plane.APIURL(in.Variable("BL_API_URL")); other == "" || other == api {
		c.Key, c.Workspace = in.Variable("BL_API_KEY"), in.Variable("BL_WORKSPACE")
	}
	if c.Key != "" {
		a.Note("using the key in BL_API_KEY")
		return c, nil
	}
	c.Key, err = readAPIKey(ctx, a)
	return c, err
}

// readAPIKey reads a line from redirected input, or from the terminal without showing it.
func readAPIKey(ctx context.Context, a *cli.App) (string, error) {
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
		return "", cli.Usage("no API key given").WithHint("create one in the console, and pass it on standard input or in BL_API_KEY")
	}
}

func runLogout(_ context.Context, a *cli.App, in *cli.Input) error {
	home, err := in.Home()
	if err != nil {
		return err
	}
	removed, err := home.Forget()
	if err != nil {
		return err
	}
	if in.Variable("BL_API_URL") != "" && in.Variable("BL_API_KEY") != "" {
		a.Note("agentdrive: warning: commands still use BL_API_URL and BL_API_KEY; unset them")
	}
	return a.Result(map[string]bool{"logged_out": removed}, "%s", map[bool]string{true: "logged out", false: "not logged in"}[removed])
}
