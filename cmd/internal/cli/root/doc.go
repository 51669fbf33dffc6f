// Package root assembles the groups of commands into one table, and runs a command line. The table gives
// the cobra tree (parsing, help, completion, man pages) and the reference.
package root

//go:generate go run ./gen ../../../../docs/reference/cli.md
