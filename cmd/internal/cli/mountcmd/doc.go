// Package mountcmd has the commands that mount drives, and that manage and observe mounts.
package mountcmd
