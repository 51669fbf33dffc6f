// Package cli is what all commands of agentdrive stand on: their description, flags and values,
// output, exit codes, and the ways to a cluster or an account. The commands are in the packages
// below, one for each group of `agentdrive --help`, and package root assembles them.
//
// # Rules that scripts rely on
//
// Flags may stand before or after arguments, as --name=value or --name value;
// "--" ends them. Every flag that is not a decision of the moment can be given
// as an environment variable AGENTDRIVE_NAME; the command line wins. An
// unknown command, flag or AGENTDRIVE_ variable is a usage error that names the
// nearest known one.
//
// Every command takes --json: its result is then one JSON value on standard
// output, and an error is {"error", "kind", "hint"} on standard error. Keys
// are added, never renamed. Exit codes are in one table, exit.go.
//
// Each flag is bound to a typed variable (values.go): a field of Input if many commands
// share it, and otherwise of the command's options struct.
//
// The commands are shells: they check, call a small interface (Cluster,
// cluster.RunFunc, mountd.ServeFunc) and print. Package main supplies what
// stands behind the interfaces.
package cli
