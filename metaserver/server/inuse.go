package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

const (
	// releaseWait covers the delay between a program's exit and the kernel's release of its files.
	releaseWait = 500 * time.Millisecond
	shownUses   = 10
)

var useWords = map[meta.UseKind]string{
	meta.UseLocked: "locked", meta.UseWriting: "open for writing", meta.UseRunning: "being run", meta.UseOpen: "open",
}

// checkUnused returns errs.Busy if a program would be harmed by the replacement of files.
// unchecked is as in meta.CheckUnusedReply.
func (m *merger) checkUnused(ctx context.Context, drive meta.DriveID, files []meta.ReplacedFile) (unchecked []string, _ error) {
	byIno := make(map[meta.Ino]meta.ReplacedFile, len(files))
	for _, f := range files {
		byIno[f.Ino] = f
	}
	inos := slices.Sorted(maps.Keys(byIno))
	for start := time.Now(); len(inos) > 0; {
		users, err := m.group.findUsers(ctx, drive, inos)
		if err != nil {
			return nil, err
		}
		uses, unchecked := describeUses(users, byIno)
		if len(uses) == 0 {
			return unchecked, nil
		}
		if time.Since(start) >= releaseWait || retry.Sleep(ctx, releaseWait/5) != nil {
			return nil, errInUse(uses)
		}
	}
	return nil, nil
}

// describeUses returns a sorted line for each file and mount that stands in the way.
func describeUses(users []core.FileUser, files map[meta.Ino]meta.ReplacedFile) (uses, unchecked []string) {
	type fileInMount struct {
		ino    meta.Ino
		client meta.ClientInfo
	}
	described := map[fileInMount]bool{}
	for _, u := range users {
		mount := fmt.Sprintf("mount %.200q on host %.100q", u.Client.Dir, u.Client.Host)
		switch key := (fileInMount{u.Ino, u.Client}); {
		case u.Kind == meta.UseUnknown:
			unchecked = append(unchecked, mount)
		case u.Kind == meta.UseSilent:
			uses = append(uses, mount+" does not say which files it uses")
		case u.Kind == meta.UseRunning && !files[u.Ino].InPlace, described[key]:
		default:
			described[key] = true
			if u.PID != 0 {
				mount = fmt.Sprintf("process %d in %s", u.PID, mount)
			}
			uses = append(uses, fmt.Sprintf("%.300q is %s by %s", files[u.Ino].Path, useWords[u.Kind], mount))
		}
	}
	slices.Sort(uses)
	return uses, unchecked
}

func errInUse(uses []string) error {
	if more := len(uses) - shownUses; more > 0 {
		uses = append(uses[:shownUses], fmt.Sprintf("and %d more", more))
	}
	return errs.E("", errs.Busy, "files that would be replaced or removed are in use:\n  "+strings.Join(uses, "\n  "), nil).
		WithHint("stop those programs first; --force (force=true in the API) goes on regardless, and can corrupt their files")
}
