//go:build linux

package clustercmd

import (
	"fmt"
	"io"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli/internal/display"
)

// printRetention writes a table of the drives that have snapshots or relatives, if there are any.
func printRetention(w io.Writer, heading string, drives []admin.Drive) {
	header := "\n" + heading + "\tKEPT BY SNAPSHOTS AND FORKS\tDELETING IT FREES\n"
	for _, d := range drives {
		if r := d.Retention; r != nil {
			fmt.Fprintf(w, "%s%s\t%s\t%s\n", header, d.Name, display.Size(r.KeptBytes), display.Size(r.FreesBytes))
			header = ""
		}
	}
}

func printStoredVolumes(w io.Writer, volumes []admin.StoredVolume) {
	header := "\nVOLUME\tUSED\n"
	var drives []admin.Drive
	for _, v := range volumes {
		name := v.Workspace + "/" + v.Name
		fmt.Fprintf(w, "%s%s\t%s\n", header, name, display.Size(v.Used))
		header, drives = "", append(drives, admin.Drive{Name: name, Tiers: v.Tiers, Retention: v.Retention})
	}
	printRetention(w, "VOLUME", drives)
	display.PrintTiers(w, "VOLUME", drives)
}

func printOperations(w io.Writer, operations []admin.Operation) {
	for _, op := range operations {
		if op.Volume != "" {
			fmt.Fprintf(w, "  unfinished: %s of volume %s\n", op.Kind, op.Volume)
		} else {
			fmt.Fprintf(w, "  unfinished: %s of drive %s\n", op.Kind, op.Drive)
		}
	}
}
