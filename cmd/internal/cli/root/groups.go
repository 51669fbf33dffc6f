package root

import (
	"slices"

	"github.com/spf13/cobra"
)

// group describes a command that only has subcommands.
type group struct {
	summary string
	aliases []string
}

// groups has an entry for each word that begins the name of a subcommand. Releases
// have accepted all of these aliases, including "policys".
var groups = map[string]group{
	"drive":      {"Create, fork and merge drives, and undo changes", []string{"drives"}},
	"token":      {"Create and revoke tokens for mounting drives", []string{"tokens"}},
	"volume":     {"Create, attach, resize and delete volumes", []string{"volumes"}},
	"template":   {"Store directories from which volumes can be created", []string{"templates"}},
	"sandbox":    {"Create sandboxes and run commands in them", []string{"sandboxes"}},
	"image":      {"Build, import and remove images", []string{"images"}},
	"agent":      {"Inspect and delete deployed agents", []string{"agents"}},
	"function":   {"Inspect and delete deployed MCP functions", []string{"functions"}},
	"run":        {"Call an agent, function or model, or start a job", []string{"runs"}},
	"job":        {"Inspect, cancel and delete jobs and their executions", []string{"jobs"}},
	"connection": {"Store the credentials of model providers", []string{"connections"}},
	"model":      {"Configure the models that the gateway serves", []string{"models"}},
	"policy":     {"Limit the tokens and locations of workloads", []string{"policies", "policys"}},
	"trace":      {"Show the traces of workloads", []string{"traces"}},
	"server":     {"List, drain and remove servers", []string{"servers"}},
	"cluster":    {"Change the cluster's settings and resolve incidents", []string{"clusters"}},
}

// driveTopics groups the subcommands in the help of `drive`.
var driveTopics = []struct {
	title    string
	commands []string
}{
	{"Forks", []string{"fork", "diff", "merge", "update", "branch"}},
	{"History", []string{"log", "undo", "redo", "restore"}},
	{"Snapshots", []string{"snapshot", "snapshots", "rollback"}},
	{"Drives", []string{"create", "list", "get", "set", "delete", "move"}},
	{"S3", []string{"import", "refresh", "detach", "push", "s3-key"}},
}

// arrangeDriveHelp leaves out a topic that has no command on this system.
func arrangeDriveHelp(drive *cobra.Command) {
	drive.Example = everydayLoop
	for _, topic := range driveTopics {
		for _, cmd := range drive.Commands() {
			if !slices.Contains(topic.commands, cmd.Name()) {
				continue
			}
			if !drive.ContainsGroup(topic.title) {
				drive.AddGroup(&cobra.Group{ID: topic.title, Title: topic.title + ":"})
			}
			cmd.GroupID = topic.title
		}
	}
}
