package root

import (
	"fmt"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
)

const valueFormats = `## Values

| Kind | Examples | Notes |
|---|---|---|
| size | 10g, 1.5G, 10Gi, "10 GiB", 2TB | any letter case; K, Ki and KiB are 1024, KB is 1000 |
| duration | 90s, 1h30m, 7d, "2 weeks" | a unit is required |
| server list | ms1:7001,ms2:7001 or 1=ms1:7001,2=ms2:7001 | |

`

// Markdown is the reference docs/reference/cli.md.
func Markdown() string {
	var b strings.Builder
	b.WriteString("# Command line\n\nGenerated from the command table by `make generate`; do not edit.\n\n")
	b.WriteString("Flags may come before or after arguments, as `--name value` or `--name=value`. " +
		"With `--json`, errors are `{\"error\", \"kind\", \"hint\"}` on standard error. " +
		"Unknown commands, flags and `AGENTDRIVE_` variables are errors.\n\n")
	b.WriteString("`agentdrive help COMMAND` shows help, and `agentdrive completion SHELL` prints a completion script for bash, zsh, fish or powershell.\n\n")
	writeCommonFlags(&b)
	b.WriteString(valueFormats)
	visible := slices.DeleteFunc(Commands(), func(c *cli.Command) bool { return c.Hidden })
	b.WriteString("## Exit codes\n\n| Code | Meaning |\n|---|---|\n")
	for code, meaning := range cli.ExitMeanings {
		fmt.Fprintf(&b, "| %d | %s |\n", code, meaning)
	}
	b.WriteString("\n## Commands\n\n| Command | |\n|---|---|\n")
	for _, c := range visible {
		fmt.Fprintf(&b, "| [`%s`](#%s) | %s |\n", c.Name, strings.ReplaceAll(c.Name, " ", "-"), c.Summary)
	}
	for _, c := range visible {
		writeReference(c, &b)
	}
	b.WriteString("\n## Environment\n\n```\n" + environment() + "```\n")
	return b.String()
}

// commonFlags returns the flags that the reference explains once, instead of under each command that takes them.
func commonFlags() []cli.Flag {
	in := new(cli.Input)
	return []cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TokenFileFlag(), in.ProxyFlag(), in.LogLevelFlag()}
}

// isCommon reports whether the table of common flags says all about f. The name is not enough:
// the --data of "run" is a request body, and the --timeout of "server remove" has another default.
func isCommon(f cli.Flag) bool {
	in := new(cli.Input)
	common := append(commonFlags(), in.TimeoutFlag("the servers"), in.TimeoutFlag("the control plane"))
	return slices.ContainsFunc(common, func(c cli.Flag) bool { return referenceRow(c) == referenceRow(f) })
}

func referenceRow(f cli.Flag) string {
	return fmt.Sprintf("| `%s` | %s |\n", spellFlag(f), explainFlag(f))
}

func writeCommonFlags(b *strings.Builder) {
	b.WriteString("## Common flags\n\nEvery command takes `--json` and `--help`. Each command's section names the other common flags that it takes. " +
		"If a flag has another meaning or default for a command, that command's table explains it.\n\n| Flag | Meaning |\n|---|---|\n")
	in := new(cli.Input)
	for _, f := range append(commonFlags(), in.TimeoutFlag("the servers or the control plane"), in.JSONFlag(), cli.HelpFlag()) {
		b.WriteString(referenceRow(f))
	}
	b.WriteString("\n")
}

// writeReference writes the command's section of the reference.
func writeReference(c *cli.Command, b *strings.Builder) {
	fmt.Fprintf(b, "\n### %s\n\n`%s`\n\n%s.\n", c.Name, c.UsageLine(), title(c))
	if c.Help != "" {
		fmt.Fprintf(b, "\n%s\n", paragraphs(c))
	}
	var rows, common []string
	for _, arg := range c.Args {
		rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", arg.Name, arg.Help))
	}
	for _, f := range c.Flags {
		if isCommon(f) {
			common = append(common, "`--"+f.Name+"`")
		} else if !f.Hidden {
			rows = append(rows, referenceRow(f))
		}
	}
	if len(rows) > 0 {
		b.WriteString("\n| | |\n|---|---|\n" + strings.Join(rows, ""))
	}
	if len(common) > 0 {
		fmt.Fprintf(b, "\n[Common flags](#common-flags): %s.\n", strings.Join(common, ", "))
	}
	if len(c.Examples) > 0 {
		fmt.Fprintf(b, "\n```sh\n%s\n```\n", examples(c, ""))
	}
}
