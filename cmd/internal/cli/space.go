package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"agentdrive/cmd/internal/admin"
	"agentdrive/metaserver/meta"
)

// printRetention writes a table of the drives that have snapshots or relatives, if there are any.
func printRetention(w io.Writer, heading string, drives []admin.Drive) {
	header := "\n" + heading + "\tKEPT BY SNAPSHOTS AND FORKS\tDELETING IT FREES\n"
	for _, d := range drives {
		if r := d.Retention; r != nil {
			fmt.Fprintf(w, "%s%s\t%s\t%s\n", header, d.Name, size(r.KeptBytes), size(r.FreesBytes))
			header = ""
		}
	}
}

// printSpaceUse writes the lines of `drive get` and `volume get`. bytes is by bucket.
func printSpaceUse(w io.Writer, use *meta.SpaceUse, bytes map[string]uint64) {
	if use != nil {
		fmt.Fprintf(w, "space:\t%s kept by snapshots and forks; deleting it frees at least %s\n", size(use.Kept), size(use.Frees))
	}
	for _, bucket := range slices.Sorted(maps.Keys(bytes)) {
		fmt.Fprintf(w, "in S3:\t%s in %s, with snapshots and relatives\n", size(bytes[bucket]), bucket)
	}
}

func printStoredVolumes(w io.Writer, volumes []admin.StoredVolume) {
	header := "\nVOLUME\tUSED\n"
	var drives []admin.Drive
	for _, v := range volumes {
		name := v.Workspace + "/" + v.Name
		fmt.Fprintf(w, "%s%s\t%s\n", header, name, size(v.Used))
		header, drives = "", append(drives, admin.Drive{Name: name, Tiers: v.Tiers, Retention: v.Retention})
	}
	printRetention(w, "VOLUME", drives)
	printTiers(w, "VOLUME", drives)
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

// sizeIfKnown prints what an older server does not report as a dash.
func sizeIfKnown(bytes *uint64) string {
	if bytes == nil {
		return "-"
	}
	return size(*bytes)
}
