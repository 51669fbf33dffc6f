package main

// slowLinkRun sizes the large files so that they take about 20 s.
func slowLinkRun(rate, sizes string) *command {
	return bench("link-"+rate, "--link-rate "+rate+" --delay 80ms", "--files 5000 "+sizes, "--files 20 --size 1MiB --runs 1")
}

var slowLinkRuns = []*command{slowLinkRun("2", "--size 8MiB --runs 1"), slowLinkRun("10", "--size 24MiB --runs 1"), slowLinkRun("100", "--size 240MiB --runs 3")}

func slowLinkTable(title, measure string, more ...row) table {
	return table{title, append([]row{
		{"large files, `cp` to the drive", "large files, cp up: " + measure},
		{"large files, `cp` from the drive", "large files, cp down: " + measure},
		{"large files, written to a mount and synced", "large files, mount up: " + measure},
		{"large files, read from a mount", "large files, mount down: " + measure},
		{"5,000 small files, `cp` to the drive", "repository, cp up: " + measure},
		{"5,000 small files, `cp` from the drive", "repository, cp down: " + measure},
	}, more...), []column{
		values("2 Mbit/s", on(slowLinkRuns[0], "remote3")), values("10 Mbit/s", on(slowLinkRuns[1], "remote3")), values("100 Mbit/s", on(slowLinkRuns[2], "remote3")),
	}}
}

var slowLinks = section{
	name: "slow-links", commands: slowLinkRuns,
	tables: []table{
		slowLinkTable("Time, as a multiple of `tar`'s", "time, of tar's", row{"for comparison: seconds of `tar` for the small files", "repository, tar: time"}),
		slowLinkTable("Bytes on the link, as a multiple of the files'", "bytes, of the files'",
			row{"for comparison: `tar` of the large files", "large files, tar: bytes, of the files'"},
			row{"for comparison: `tar` of the small files", "repository, tar: bytes, of the files'"}),
	},
}
