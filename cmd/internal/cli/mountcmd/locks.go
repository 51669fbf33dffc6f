package mountcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/mountd"
	"agentdrive/metaserver/meta"
)

func locksCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "locks", Run: runLocks, Summary: "list the locked files of a drive, with holders and waiters",
		Help: `Lists the flock and fcntl locks on all mounts, and the calls that wait for them. Files with waiters come first.
A "database" lock says that a mount has a SQLite WAL or LMDB database open. A "turn" lock is the exclusive lease that a mount needs for SQLite transactions.
A "program" lock says that the file is being run, and a "shared-pages" lock that a sandbox reads it through shared pages.
PID is the process as the mount's daemon sees it.

With a token or an account, it shows only the subtree that these may read.`,
		Args:     []cli.Arg{{Name: "DRIVE", Help: "name of the drive"}, {Name: "PATH", Optional: true, Help: "file or directory, from the root of the drive"}},
		Flags:    in.AdminFlags(in.TokenFileFlag(), in.ProxyFlag(), in.TimeoutFlag("the servers")),
		Examples: []cli.Example{{Line: "agentdrive locks work"}, {Line: "agentdrive locks work /home/.cache --json"}},
	}
}

func runLocks(ctx context.Context, a *cli.App, in *cli.Input) error {
	drive, path, hasPath := strings.Cut(in.Args[0], ":")
	if len(in.Args) == 2 {
		if hasPath {
			return cli.Usage("the path is given twice").WithHint("use DRIVE PATH or DRIVE:PATH")
		}
		path = in.Args[1]
	}
	if strings.HasPrefix(drive, "/") {
		return cli.Usage("%q is a path, and not the name of a drive", drive).WithHint("use DRIVE PATH, with the path from the root of the drive")
	}
	target := session.Target{Config: mountd.Config{Drive: drive, Path: "/"}}
	if err := cli.RefuseHidden(target.Drive); err != nil {
		return err
	}
	if err := cli.Reach(ctx, in, &target); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	mc, claims, err := session.DialMetadata(ctx, target)
	if err != nil {
		return a.Explain(in, err)
	}
	call := meta.LocksCall{Group: claims.Group, Drive: claims.Drive, Path: meta.RawPath(path), Token: target.Token}
	reply, err := mc.Locks(ctx, target.Drive, call)
	if err != nil {
		return a.Explain(in, err)
	} else if a.JSON {
		return a.Result(reply, "")
	}
	return a.Print(lockTable(reply))
}

func lockTable(reply meta.LocksReply) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "PATH\tSTATE\tLOCK\tMOUNT\tPID")
	hasDatabase := false
	for _, f := range reply.Files {
		name := display.QuotePath(f.Path)
		if f.Deleted {
			name += " (deleted)"
		}
		for i, u := range slices.Concat(f.Holders, f.Waiters) {
			state, pid := "held", "-"
			if u.PID != 0 {
				pid = fmt.Sprint(u.PID)
			}
			if i >= len(f.Holders) {
				state = "waiting"
			}
			hasDatabase = hasDatabase || u.Type == meta.LockTypeDatabase && u.Exclusive
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", name, state, describeLock(u), display.QuotePath(u.Mount), pid)
		}
	}
	_ = w.Flush() // to memory
	if hasDatabase {
		b.WriteString("\nOnly one mount at a time can open an LMDB database. The same holds for SQLite WAL on a read-only, strict or older mount. Close the database there.\n")
	}
	if reply.Truncated {
		b.WriteString("\nThere are more locks than are listed. Name a path to see others.\n")
	}
	for _, mount := range reply.Unchecked {
		fmt.Fprintf(&b, "\nLocks of %s may be missing or out of date: it did not answer, is too old to be asked, or has too many.\n", display.QuotePath(mount))
	}
	return b.String()
}

func describeLock(u meta.LockUser) string {
	if u.Type == meta.LockTypeDatabase || u.Type == meta.LockTypeTurn || u.Type == meta.LockTypeProgram || u.Type == meta.LockTypeSharedPages {
		return u.Type
	}
	text := u.Type + " shared"
	if u.Exclusive {
		text = u.Type + " exclusive"
	}
	if u.Length > 0 {
		return fmt.Sprintf("%s %d-%d", text, u.Start, u.Start+u.Length-1)
	} else if u.Start > 0 {
		return fmt.Sprintf("%s %d-end", text, u.Start)
	}
	return text
}
