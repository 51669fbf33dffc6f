package root

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"agentdrive/cmd/internal/cli"
)

const helpWidth = 88 // columns of wrapped help

const overview = `Agent Drive is a distributed POSIX filesystem for AI-agent sandboxes. Keep a project on a drive, and give each agent a fork of it. Then review the agent's changes, and merge or undo them.

Commands use the local cluster in --data DIR (AGENTDRIVE_DATA, default ./data), or the remote cluster at --servers HOST:PORT,... (AGENTDRIVE_SERVERS). Without either, they use the account of "agentdrive login", or of BL_API_URL and BL_API_KEY, or else the node that "agentdrive try" has started.`

const overviewExample = "  agentdrive try -- npm test               # run a command in a fork of this project\n" +
	"  agentdrive up --detach                   # start a cluster on this machine\n" + everydayLoop

const everydayLoop = `  agentdrive drive create app
  agentdrive drive set app --history 7d    # record who changes what
  agentdrive drive fork app try            # a private copy for an agent
  mkdir try && agentdrive mount try try    # the agent works here
  agentdrive drive diff try --patch        # review the changes
  agentdrive drive merge try               # keep them
  agentdrive drive log app                 # list changes and their authors
  agentdrive drive undo app --by merge/try # take back a merge, or one author's work`

func title(c *cli.Command) string { return strings.ToUpper(c.Summary[:1]) + c.Summary[1:] }

// description is the text that help prints above the usage line.
func description(c *cli.Command) string {
	var b strings.Builder
	b.WriteString(wrap(strings.TrimSpace(title(c) + ".\n\n" + paragraphs(c))))
	if len(c.Args) > 0 {
		b.WriteString("\n\nArguments:\n\n")
		w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
		for _, a := range c.Args {
			fmt.Fprintf(w, "    %s\t%s\n", a.Name, a.Help)
		}
		w.Flush()
	}
	return b.String()
}

func examples(c *cli.Command, indent string) string {
	var lines []string
	for _, e := range c.Examples {
		if e.Does != "" {
			e.Line += "  # " + e.Does
		}
		lines = append(lines, indent+e.Line)
	}
	return strings.Join(lines, "\n")
}

func spellFlag(f cli.Flag) string {
	s := "--" + f.Name
	if f.Short != "" {
		s = "-" + f.Short + ", " + s
	}
	if f.To.Type != cli.Bool {
		s += " " + f.Value
	}
	return s
}

// explainFlag is the flag's help with its default, choices and variable.
func explainFlag(f cli.Flag) string {
	s := f.Help
	if len(f.To.Choices) > 0 {
		s += ": " + strings.Join(f.To.Choices, ", ")
	}
	var notes []string
	if f.Default != "" {
		notes = append(notes, "default "+f.Default)
	}
	if f.Env() != "" {
		notes = append(notes, f.Env())
	}
	if len(notes) > 0 {
		s += " (" + strings.Join(notes, "; ") + ")"
	}
	return s
}

// environment lists the variables and the flags they stand for.
func environment() string {
	flags := map[string]cli.Flag{}
	usedBy := map[string][]string{}
	for _, c := range Commands() {
		for _, f := range c.AllFlags() {
			if f.Env() != "" {
				flags[f.Env()] = f
				usedBy[f.Env()] = append(usedBy[f.Env()], c.Name)
			}
		}
	}
	names := slices.Sorted(maps.Keys(flags))
	var b strings.Builder
	b.WriteString("Each variable sets a flag. The command line takes precedence.\n\n")
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	for _, name := range names {
		who := strings.Join(usedBy[name], ", ")
		if len(usedBy[name]) == len(Commands()) {
			who = "all commands"
		}
		fmt.Fprintf(w, "  %s\t%s\t%s\n", name, spellFlag(flags[name]), who)
	}
	w.Flush()
	return b.String()
}

// wrap breaks paragraphs at helpWidth.
func wrap(text string) string {
	var b strings.Builder
	col := 0
	for word := range strings.SplitSeq(strings.ReplaceAll(text, "\n", " \n "), " ") {
		switch {
		case word == "\n":
			b.WriteString("\n")
			col = 0
			continue
		case word == "":
			continue
		case col > 0 && col+1+len(word) > helpWidth:
			b.WriteString("\n")
			col = 0
		case col > 0:
			b.WriteString(" ")
			col++
		}
		b.WriteString(word)
		col += len(word)
	}
	return b.String()
}

// paragraphs returns Help with each paragraph on one line.
func paragraphs(c *cli.Command) string {
	parts := strings.Split(c.Help, "\n\n")
	for i, part := range parts {
		parts[i] = strings.ReplaceAll(part, "\n", " ")
	}
	return strings.Join(parts, "\n\n")
}
