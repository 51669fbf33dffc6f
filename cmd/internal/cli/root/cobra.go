package root

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/drivecmd"
	"agentdrive/internal/errs"
)

// keepTableOrder stops cobra from sorting the commands in help. The setting is global.
var keepTableOrder = sync.OnceFunc(func() { cobra.EnableCommandSorting = false })

var environmentHelp = sync.OnceValue(environment)

// invocation is the outcome of parsing a command line.
type invocation struct {
	env     []string
	words   []string     // of the command line; nil: describe every command
	command *cli.Command // nil if cobra answered by itself, with help or completions
	input   *cli.Input
	helpErr error // cobra's help hook cannot return an error
}

// parse finds the command that args name and its input. The command is nil if
// the request was for help or completion and has been answered.
func parse(a *cli.App, args []string) (*cli.Command, *cli.Input, error) {
	inv := invocation{env: a.Env, words: strings.Fields(strings.Join(args, " ")), input: &cli.Input{Stderr: a.Stderr}}
	root := inv.root()
	root.Version = a.Version
	root.SetOut(a.Stdout)
	root.SetErr(a.Stderr)
	root.InitDefaultCompletionCmd() // after SetOut: it keeps the writer
	inv.setUpGroups(root)
	if len(args) == 0 && !a.JSON {
		fmt.Fprint(a.Stderr, root.UsageString())
	}
	root.SetArgs(append([]string{}, drivecmd.JoinSidePaths(args)...)) // nil would mean os.Args
	if err := root.Execute(); err != nil {
		if !errs.Is(err, errs.Usage) { // from one of cobra's own commands
			err = cli.Usage("%v", err)
		}
		return nil, nil, err
	}
	return inv.command, inv.input, inv.helpErr
}

// Tree returns the command tree, for generating man pages and completions.
func Tree() *cobra.Command { return (&invocation{input: new(cli.Input)}).root() }

// root builds the cobra tree from the command table.
func (inv *invocation) root() *cobra.Command {
	keepTableOrder()
	root := &cobra.Command{
		Use: "agentdrive", Short: "A distributed POSIX filesystem for AI-agent sandboxes",
		Long: wrap(overview), Example: overviewExample,
		SilenceErrors: true, SilenceUsage: true, DisableAutoGenTag: true,
	}
	root.SetVersionTemplate("{{.Version}}\n")
	root.SetFlagErrorFunc(flagError)
	requireSubcommand(root)
	for _, section := range buildSections(inv.input) {
		root.AddGroup(&cobra.Group{ID: section.title, Title: section.title + ":"})
		for _, c := range section.commands {
			addCommand(root, strings.Fields(c.Name), inv.leaf(c)).GroupID = section.title
		}
	}
	drive, _, _ := root.Find([]string{"drive"}) // just added
	arrangeDriveHelp(drive)
	topic := &cobra.Command{Use: "environment", Short: "Environment variables"}
	if inv.needs(topic) {
		topic.Long = environmentHelp()
	}
	root.AddCommand(topic)
	inv.addHelp(root)
	return root
}

// needs reports whether cmd needs its flags and its help text. Building those of all
// commands would take a quarter of a short run.
func (inv *invocation) needs(cmd *cobra.Command) bool {
	return inv.words == nil || slices.Contains(inv.words, cmd.Name()) || slices.ContainsFunc(inv.words, cmd.HasAlias)
}

// addCommand adds leaf at a path of names, and returns the child of parent on it.
func addCommand(parent *cobra.Command, path []string, leaf *cobra.Command) *cobra.Command {
	if len(path) == 1 {
		parent.AddCommand(leaf)
		return leaf
	}
	named := func(c *cobra.Command) bool { return c.Name() == path[0] }
	if !slices.ContainsFunc(parent.Commands(), named) {
		g := groups[path[0]]
		parent.AddCommand(&cobra.Command{Use: path[0], Aliases: g.aliases, Short: g.summary})
	}
	group := parent.Commands()[slices.IndexFunc(parent.Commands(), named)]
	addCommand(group, path[1:], leaf)
	return group
}

// addHelp makes a request for help on an unknown command a usage error.
func (inv *invocation) addHelp(root *cobra.Command) {
	show := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if isGroup(cmd) && cmd.Flags().NArg() > 0 {
			inv.helpErr = unknownCommand(cmd, cmd.Flags().Arg(0))
			return
		}
		show(cmd, args)
	})
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) // just added
	addFlag(help, new(cli.Input).JSONFlag())
	help.RunE = func(_ *cobra.Command, args []string) error {
		cmd, rest, err := root.Find(strings.Fields(strings.Join(args, " ")))
		if err != nil || len(rest) > 0 {
			return unknownCommand(cmd, strings.Join(rest, " "))
		}
		return cmd.Help()
	}
}

// isGroup reports whether cmd only groups others. `backup` also takes an argument of its own.
func isGroup(cmd *cobra.Command) bool { return cmd.HasSubCommands() && cmd.Use == cmd.Name() }

func (inv *invocation) setUpGroups(parent *cobra.Command) {
	for _, cmd := range parent.Commands() {
		if isGroup(cmd) && inv.needs(cmd) {
			requireSubcommand(cmd)
			inv.setUpGroups(cmd)
		}
	}
}

// requireSubcommand sets up a command that only groups others.
func requireSubcommand(cmd *cobra.Command) {
	cmd.Args = cobra.ArbitraryArgs
	cmd.FParseErrWhitelist.UnknownFlags = true // report the command instead
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0:
			return unknownCommand(cmd, args[0])
		case cmd.HasParent():
			return cli.Usage("`%s` needs one of: %s", cmd.CommandPath(), strings.Join(subcommands(cmd), ", ")).WithHint("see `agentdrive help`")
		}
		return cli.Usage("no command given").WithHint("start with `agentdrive up`, or see `agentdrive help`")
	}
	// Flags may precede the subcommand, so cobra must know which take no value.
	addFlag(cmd, cli.HelpFlag())
	for _, f := range switches() {
		addSwitch(cmd, f)
	}
	addSwitch(cmd, new(cli.Input).JSONFlag())
}

// switches lists the flags of all commands that take no value.
var switches = sync.OnceValue(func() (all []cli.Flag) {
	takesValue := map[string]bool{}
	for _, c := range Commands() {
		for _, f := range c.Flags {
			if f.To.Type == cli.Bool {
				all = append(all, f)
			} else {
				takesValue[f.Short] = true
			}
		}
	}
	for i, f := range all {
		if takesValue[f.Short] { // before the command, -l is --label and not the --long of ls
			all[i].Short = ""
		}
	}
	return all
})

// addSwitch adds f to a group of commands, hidden.
func addSwitch(cmd *cobra.Command, f cli.Flag) {
	if cmd.Flags().Lookup(f.Name) == nil {
		f.Hidden, f.To = true, cli.BoolVar(new(bool))
		if cmd.Flags().ShorthandLookup(f.Short) != nil {
			f.Short = ""
		}
		addFlag(cmd, f)
	}
}

// leaf builds the cobra command for one entry of the table.
func (inv *invocation) leaf(c *cli.Command) *cobra.Command {
	parent := "agentdrive " + c.Name[:strings.LastIndex(c.Name, " ")+1]
	cmd := &cobra.Command{
		Use: strings.TrimPrefix(c.UsageLine(), parent), Short: title(c),
		Hidden: c.Hidden, DisableFlagsInUseLine: true, ValidArgsFunction: argCompleter(c),
	}
	var flags []*cli.FlagValue
	if inv.needs(cmd) {
		cmd.Long, cmd.Example = description(c), examples(c, "  ")
		cmd.Flags().SortFlags = false
		cmd.Flags().SetInterspersed(!c.RunsCommand)
		for _, f := range slices.Concat(c.Flags, []cli.Flag{inv.input.JSONFlag(), cli.HelpFlag()}) {
			flags = append(flags, addFlag(cmd, f))
		}
	}
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		env := inv.env
		if c.Hidden { // runs inside sandboxes, whose environment belongs to the user
			env = nil
		}
		inv.command, inv.input.Args, inv.input.Flags = c, args, flags
		if err := c.Complete(inv.input, env); err != nil {
			return err
		}
		return checkEnv(env)
	}
	return cmd
}

// argCompleter offers file names only for arguments that are paths.
func argCompleter(c *cli.Command) cobra.CompletionFunc {
	return func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		i := len(args)
		if c.TakesMany() {
			i = min(i, len(c.Args)-1)
		}
		if i < len(c.Args) && slices.Contains([]string{"DIR", "FILE", "SOURCE", "SRC", "DST"}, c.Args[i].Name) {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
}

func addFlag(cmd *cobra.Command, f cli.Flag) *cli.FlagValue {
	value := &cli.FlagValue{Flag: f}
	if f.Name == cli.HelpFlag().Name { // read by cobra
		cmd.Flags().BoolP(f.Name, f.Short, false, f.Help)
		return value
	}
	// pflag would take text in backticks for the name of the value.
	added := cmd.Flags().VarPF(value, f.Name, f.Short, strings.ReplaceAll(explainFlag(f), "`", `"`))
	added.Hidden = f.Hidden
	switch f.To.Type {
	case cli.Bool:
		added.NoOptDefVal = "true"
	case cli.Choice:
		// Fails only for an unknown or repeated flag.
		_ = cmd.RegisterFlagCompletionFunc(f.Name, cobra.FixedCompletions(f.To.Choices, cobra.ShellCompDirectiveNoFileComp))
	}
	return value
}

func flagError(cmd *cobra.Command, err error) error {
	hint := "see `" + cmd.CommandPath() + " --help`"
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		var names []string
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				names = append(names, "--"+f.Name)
			}
		})
		hint = cli.Suggest("--"+unknown.GetSpecifiedName(), names, "", hint)
	}
	return cli.Usage("%v", err).WithHint(hint)
}

func subcommands(cmd *cobra.Command) []string {
	var names []string
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			names = append(names, sub.Name())
		}
	}
	return names
}

func unknownCommand(parent *cobra.Command, name string) error {
	hint := unknownCommandHint
	if parent.HasParent() && parent.HasSubCommands() {
		hint = "available commands: " + strings.Join(subcommands(parent), ", ")
	}
	return cli.Usage("unknown command %q for `%s`", name, parent.CommandPath()).
		WithHint(cli.Suggest(name, subcommands(parent), parent.CommandPath()+" ", hint))
}
