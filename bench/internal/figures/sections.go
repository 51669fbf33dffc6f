package main

// sections are in the order of their importance, because a run may be interrupted.
var sections = []section{
	bulk, bulkDelay, sharedPages, largeTrees, largerTrees, buckets, workday, overlays, starts, forks, fleet, team, events, chains, oneMount,
	delay, slowLinks, guest, sharing, sqliteWAL, fairness, snapshots, historyCost,
}

// tiny has the sizes of a quick run of most workloads.
const tiny = "--files 100 --size 4MiB --duration 50ms --runs 1"

func bench(name, arguments, full, quick string) *command {
	return &command{name: name, line: "agentdrive bench " + arguments, full: full, quick: quick}
}

func goBench(name, arguments, full, quick string) *command {
	return &command{name: name, line: "go test -run NONE " + arguments, full: full, quick: quick}
}

var (
	smallTreeRun = bench("large-tree", "--workloads large-tree --targets history3", "--files 20000 --runs 3", tiny)
	largeTreeRun = bench("larger-tree", "--workloads large-tree --targets history3", "--files 200000 --runs 3", "--files 300 --duration 50ms --runs 1")
	treeSteps    = []row{
		{"`cp -r` into a fork", "cp -r into a fork"},
		{"merge", "merge"},
		{"merge of the same files from another fork", "merge of the same files from another fork"},
		{"`rm -rf`", "rm -rf"},
		{"undo of the removal", "undo of rm -rf"},
		{"rollback", "rollback"},
		{"for comparison: `git merge` on the local disk", "git merge, for comparison"},
	}
)

const (
	treeTime          = "large tree: * on history3"
	treeProcessorTime = "large tree: *, servers' processor time for each file on history3"
)

func treeColumns(c *command) []column {
	return []column{
		values("Seconds", series{c, treeTime}),
		values("Servers' processor time for each file, µs", series{c, treeProcessorTime}),
		values("Peak memory of a metadata server, MiB", series{c, "large tree: *, leader's peak memory on history3"}),
		values("Another drive's longest fsync, ms", series{c, "large tree: *, another drive's longest fsync on history3"}),
		values("The local disk's, ms", series{c, "large tree: *, local disk's longest fsync on history3"}),
	}
}

var largeTrees = section{
	name: "large-tree", commands: []*command{smallTreeRun},
	readme: &table{"20,000 changed files", []row{
		{"merge a fork", "merge"},
		{"for comparison: `git merge` on the local disk", "git merge, for comparison"},
	}, []column{values("Seconds", series{smallTreeRun, treeTime})}},
	tables: []table{{"20,000 files", treeSteps, treeColumns(smallTreeRun)}},
}

var largerTrees = section{
	name: "larger-tree", commands: []*command{largeTreeRun}, references: []*command{smallTreeRun},
	tables: []table{{"200,000 files", treeSteps, append(treeColumns(largeTreeRun),
		quotient("Time, as a multiple of that for 20,000", series{largeTreeRun, treeTime}, series{smallTreeRun, treeTime}),
	)}},
}

var bucketRun = goBench("buckets", "-tags long -bench Bucket -benchtime 1x ./bench/tests/e2e", "", "-bucket.objects 1000")

var buckets = section{
	name: "buckets", commands: []*command{bucketRun},
	tables: []table{{"Measurement", []row{
		{"Import of 100,000 objects, s", "import-s"},
		{"`rclone lsf -R` of the same objects, s", "rclone-lsf-s"},
		{"Creating as many empty files on a drive, s", "create-s"},
		{"The import's time, divided by the sum of those two", "import/reference"},
		{"The importer's memory, MiB", "importer-MiB"},
		{"The importer's memory for 10,000 objects, MiB", "tenth-importer-MiB"},
		{"Cold sequential read with 20 ms of delay for each request, MiB/s", "read-MiB/s"},
		{"The same through `rclone mount`, MiB/s", "rclone-read-MiB/s"},
		{"The drive's rate, divided by rclone's", "read/rclone"},
		{"Requests to the bucket when a second fork reads the same file, with the disk cache", "second-fork-requests"},
		{"Requests besides the listing in a refresh without changes", "refresh-object-requests"},
	}, []column{values("Result", series{bucketRun, "Bucket *"})}}},
}

var (
	workdayRun               = bench("workday", "--workloads workday --targets drive3,limit,ext4", "--duration 300ms --runs 3", tiny)
	workdayExt4, workdayFork = series{workdayRun, "workday: * on ext4"}, series{workdayRun, "workday: * on drive3"}
	workdayLimit             = series{workdayRun, "workday: * on limit"}
	workdayHeadlines         = []row{
		{"`git status`, the first time", "git status, first"},
		{"`git status`, again", "git status, again"},
		{"search with `rg`, the first time", "rg, first"},
		{"search with `rg`, again", "rg, again"},
		{"switch to another branch and back", "switch branch and back"},
		{"`rm -rf node_modules`", "rm -rf node_modules"},
		{"`npm ci`", "npm ci"},
	}
	workdaySteps = []row{
		{"`git status`, first", "git status, first"},
		{"`git status`, again", "git status, again"},
		{"`rg`, first", "rg, first"},
		{"`rg`, again", "rg, again"},
		{"Python imports, first", "Python imports, first"},
		{"Python imports, again", "Python imports, again"},
		{"Node.js imports, first", "Node.js imports, first"},
		{"Node.js imports, again", "Node.js imports, again"},
		{"`find`, first", "find, first"},
		{"`find`, again", "find, again"},
		{"`git status`, after a pause of 12 s", "git status, after the pause"},
		{"`rg`, after the pause", "rg, after the pause"},
		{"Python imports, after the pause", "Python imports, after the pause"},
		{"edit and commit", "edit and commit"},
		{"switch to another branch and back", "switch branch and back"},
		{"`rm -rf node_modules`", "rm -rf node_modules"},
		{"**all 16 steps above**", "these 16 steps together"},
		{"`npm ci`", "npm ci"},
	}
)

var workday = section{
	name: "workday", commands: []*command{workdayRun},
	plot:   &plot{"An agent's commands, in seconds (shorter is better)", workdayHeadlines, [2]string{"local ext4", "fork"}, workdayExt4, workdayFork},
	readme: &table{"Command", workdayHeadlines, []column{values("Local ext4, s", workdayExt4), values("Fork, s", workdayFork)}},
	tables: []table{{"Step", append(workdaySteps, row{"link 1,000 files from another mount's store", "link from another mount's store"}), []column{
		values("ext4, s", workdayExt4),
		values("FUSE limit, s", workdayLimit),
		values("Fork, s", workdayFork),
		speed("Fork's speed, of ext4's", workdayFork, workdayExt4),
		speed("Of the limit's", workdayFork, workdayLimit),
		values("Fork's waits for a server", series{workdayRun, "workday, waits for a server: * on drive3"}),
	}}},
}

var (
	fleetRun   = bench("fleet", "--workloads fleet --targets drive3 --fleet-mounts 4,16,64", "--duration 4s --runs 4", "--duration 2s --runs 1")
	fleetSizes = []row{{"4 mounts", "fleet of 4"}, {"16 mounts", "fleet of 16"}, {"64 mounts", "fleet of 64"}}
	teamRun    = bench("team", "--workloads team --targets drive3 --fleet-mounts 64", "--duration 4s --runs 3", "--duration 2s --runs 1")
)

const stepsPlanned, stepsDone = "*: steps planned on drive3", "*: steps done on drive3"

func fleetColumns(c *command) []column {
	return []column{
		values("Steps a second", series{c, stepsDone}),
		quotient("Of the planned rate", series{c, stepsDone}, series{c, stepsPlanned}),
		values("Median step, ms", series{c, "*: median step on drive3"}),
		values("Round trips for each step", series{c, "*: round trips for each step on drive3"}),
		values("Recalls for each step", series{c, "*: recalls for each step on drive3"}),
		values("Processor time for each step, ms", series{c, "*: CPU for each step on drive3"}),
	}
}

var fleet = section{
	name: "fleet", commands: []*command{fleetRun},
	plot:   &plot{"Steps a second of all agents together", fleetSizes, [2]string{"planned", "done"}, series{fleetRun, stepsPlanned}, series{fleetRun, stepsDone}},
	tables: []table{{"Fleet", fleetSizes, fleetColumns(fleetRun)}},
}

var team = section{
	name: "team", commands: []*command{teamRun},
	tables: []table{{"Team", []row{{"64 mounts", "team of 64"}}, fleetColumns(teamRun)}},
}

var watchRun = bench("events", "--workloads watch --targets drive3", "--files 800 --runs 3", tiny)

var events = section{
	name: "events", commands: []*command{watchRun},
	tables: []table{
		{"From `close` to the event", []row{{"new file", "new file"}, {"rewritten file", "rewritten file"}}, []column{
			values("Median, ms", series{watchRun, "watch, *: close to event, p50 on drive3"}),
			values("99th percentile, ms", series{watchRun, "watch, *: close to event, p99 on drive3"}),
		}},
		{"Writing 800 small files", []row{
			{"alone", "alone"},
			{"beside 16 idle mounts", "beside 16 idle mounts"},
			{"beside a mount that watches the directory", "beside a watched mount"},
		}, []column{
			values("Seconds", series{watchRun, "watch, writer * on drive3"}),
			values("Waits for a server", series{watchRun, "watch, writer *: waits on drive3"}),
			values("Recalls", series{watchRun, "watch, writer *: recalls on drive3"}),
		}},
	},
}

var chainRun = bench("chains", "--workloads chain --targets drive3", "--files 200 --runs 3", tiny)

var chains = section{
	name: "chains", commands: []*command{chainRun},
	tables: []table{{"100 generations of 200 files", []row{
		{"the first fork, ms", "fork at depth 1"},
		{"a fork at the end, ms", "fork at the end"},
		{"the longest fork, ms", "longest fork"},
		{"`find` in a fresh mount of the first fork, s", "first find at depth 1"},
		{"`find` in a fresh mount of the last fork, s", "first find at the end"},
	}, []column{
		values("Ancestors kept", series{chainRun, "chain, ancestors kept: * on drive3"}),
		values("Ancestors deleted", series{chainRun, "chain, ancestors deleted: * on drive3"}),
	}}},
}

var oneMountRun = bench("one-mount", "--workloads fio,metadata,tree,git,sqlite,pgbench --targets drive3,volume3,limit,ext4",
	"--files 1000 --size 128MiB --duration 600ms --runs 3", tiny)

// on returns the rows of a target of "agentdrive bench".
func on(c *command, target string) series { return series{c, "* on " + target} }

// The rows that several tables have.
var (
	sequentialWrites = row{"sequential write in calls of 64 KiB + fsync, MiB/s", "sequential 64 KiB writes + fsync"}
	randomRead       = row{"fresh mount: 4 KiB random read, ops/s", "fresh mount: 4 KiB random read"}
	syncedWrite      = row{"4 KiB random write + fsync, ops/s", "4 KiB random write + fsync"}
	untar            = row{"untar, s", "untar"}
	coldGrep         = row{"fresh mount: `grep -r`, s", "fresh mount: grep -r"}
	removeOwn        = row{"`rm -rf` of own files, s", "rm -rf of own files"}
	gitClone         = row{"`git clone`, s", "git clone"}
	gitCommit        = row{"`git add` and `git commit`, s", "git add + commit"}
)

var oneMount = section{
	name: "one-mount", commands: []*command{oneMountRun},
	tables: []table{{"Measurement", []row{
		syncedWrite,
		{"4 KiB random write, direct, depth 16, ops/s", "4 KiB random write, direct, depth 16"},
		{"create + write 4 KiB, ops/s", "create + write 4 KiB"},
		{"create + write 4 KiB, 4 threads, ops/s", "create + write 4 KiB, 4 threads"},
		{"create + write 4 KiB + fsync, ops/s", "create + write 4 KiB + fsync"},
		{"`stat`, warm, ops/s", "stat, warm"},
		{"rename, ops/s", "rename"},
		{"fresh mount: rename, ops/s", "fresh mount: rename"},
		untar,
		{"`cp -r`, s", "cp -r"},
		coldGrep, removeOwn,
		{"fresh mount: `rm -rf`, s", "fresh mount: rm -rf"},
		gitClone,
		{"`git status`, warm, s", "git status, warm"},
		gitCommit,
		{"SQLite commits, ops/s", "SQLite commits"},
		{"pgbench, 4 clients, ops/s", "pgbench, 4 clients"},
	}, []column{
		values("Drive", on(oneMountRun, "drive3")),
		values("Volume", on(oneMountRun, "volume3")),
		values("FUSE limit", on(oneMountRun, "limit")),
		values("ext4", on(oneMountRun, "ext4")),
		speed("Drive's speed, of the limit's", on(oneMountRun, "drive3"), on(oneMountRun, "limit")),
		speed("Drive's, of ext4's", on(oneMountRun, "drive3"), on(oneMountRun, "ext4")),
		speed("Volume's, of ext4's", on(oneMountRun, "volume3"), on(oneMountRun, "ext4")),
	}}},
}

var delayRun = bench("delay", "--workloads coldread,fsync4k,tree --targets remote3,remotevolume3,ext4 --delay 1ms",
	"--files 1000 --size 64MiB --duration 500ms --runs 3", tiny)

var delay = section{
	name: "delay", commands: []*command{delayRun},
	tables: []table{{"Measurement", []row{
		randomRead,
		{"the same after `agentdrive warm`, ops/s", "fresh mount: 4 KiB random read, warmed"},
		syncedWrite, untar, coldGrep, removeOwn,
	}, []column{
		values("Drive", on(delayRun, "remote3")),
		values("Volume", on(delayRun, "remotevolume3")),
		values("Local ext4", on(delayRun, "ext4")),
		speed("Drive's speed, of ext4's", on(delayRun, "remote3"), on(delayRun, "ext4")),
		speed("Volume's, of ext4's", on(delayRun, "remotevolume3"), on(delayRun, "ext4")),
	}}},
}

var startsRun = &command{
	name: "starts", setUp: "agentdrive image build-base --data bin/figures-data",
	line: "agentdrive bench --starts bin/figures-data", full: "--runs 3", quick: "--runs 1",
}

var starts = section{
	name: "starts", commands: []*command{startsRun},
	tables: []table{{"Measurement", []row{
		{"From the creation to the result of the first command, ms", "create to first command"},
		{"The same with a fork, ms", "create to first command, with a fork"},
		{"From a pool, ms", "from a pool to first command"},
		{"From a pool, with a fork, ms", "from a pool to first command, with a fork"},
		{"A command that resumes from standby, ms", "a command that resumes from standby"},
		{"Processor time for each of a burst of 50 with forks, ms", "processor time for each of a burst of 50"},
		{"Memory of an idle sandbox with a fork, MiB", "memory of an idle sandbox"},
		{"Raft entries to create a sandbox and a fork, write 20 files and delete both", "Raft entries for create, work and delete"},
	}, []column{values("Result", on(startsRun, "drive3"))}}},
}

var forksRun = &command{name: "forks", setUp: startsRun.setUp, line: startsRun.line, full: "--forks 200", quick: "--forks 3"}

var forks = section{
	name: "forks", commands: []*command{forksRun},
	tables: []table{{"Measurement", []row{
		{"Each further sandbox: memory in the mount daemon, MiB", "memory in the daemon"},
		{"The same after two minutes of standby, MiB", "memory in the daemon after long standby"},
		{"Each further sandbox: bytes from the metadata servers, MiB", "bytes from the metadata servers"},
		{"Each further sandbox: processor time of the daemon and the servers, s", "processor time outside the sandbox"},
		{"Peak memory of the daemon for all sandboxes, MiB", "peak memory of the daemon"},
		{"The idle cluster of three nodes, % of a core", "processor time of an idle cluster"},
		{"The same with all sandboxes in standby, % of a core", "processor time with all sandboxes in standby"},
	}, []column{values("Result", on(forksRun, "drive3"))}}},
}

var walRun = bench("sqlite-wal", "--workloads sqlite-wal --targets drive3", "--files 1000 --runs 3", tiny)

var sqliteWAL = section{
	name: "sqlite-wal", commands: []*command{walRun},
	tables: []table{{"Commits a second", []row{
		{"`synchronous=FULL`, one mount", "WAL commits, synchronous=FULL, mounts: 1"},
		{"`synchronous=FULL`, four mounts together", "WAL commits, synchronous=FULL, mounts: 4"},
		{"`synchronous=NORMAL`, one mount", "WAL commits, synchronous=NORMAL, mounts: 1"},
		{"`synchronous=NORMAL`, four mounts together", "WAL commits, synchronous=NORMAL, mounts: 4"},
	}, []column{values("Drive", on(walRun, "drive3"))}}},
}

var guestRun = bench("guest", "--workloads write64k,tree --targets drive3,untrusted3,guest3", "--files 1000 --size 64MiB --duration 500ms --runs 3", tiny)

var guest = section{
	name: "guest", commands: []*command{guestRun},
	tables: []table{{"Measurement", []row{sequentialWrites, untar, coldGrep, removeOwn}, []column{
		values("Cluster key", on(guestRun, "drive3")),
		values("Untrusted token", on(guestRun, "untrusted3")),
		values("Token and proxy", on(guestRun, "guest3")),
		speed("Speed with token and proxy, of that with the key", on(guestRun, "guest3"), on(guestRun, "drive3")),
	}}},
}

var sharingRun = bench("sharing", "--workloads sharing,sharing16 --targets drive3", "--files 300 --duration 500ms --runs 3", tiny)

var sharing = section{
	name: "sharing", commands: []*command{sharingRun},
	tables: []table{
		{"One mount writes, and the others read every 10 ms", []row{
			{"append 100 bytes", "append 100 bytes, polled every 10 ms"},
			{"save a file by rename", "save by rename, polled every 10 ms"},
		}, sharingColumns(", of the rate alone", ": writer's calls, slowest")},
		{"All mounts write", []row{
			{"append 100 bytes to one file", "append 100 bytes to one file"},
			{"create, rename and unlink in one directory", "create + rename + unlink in one directory"},
		}, sharingColumns(", all mounts together, of the rate alone", ": calls, slowest")},
	},
}

func sharingColumns(rate, slowestCall string) []column {
	return []column{
		values("2 mounts: of the rate alone", series{sharingRun, "*" + rate + " on drive3"}),
		values("Slowest call, ms", series{sharingRun, "*" + slowestCall + " on drive3"}),
		values("16 mounts: of the rate alone", series{sharingRun, "16 mounts: *" + rate + " on drive3"}),
		values("Slowest call, ms", series{sharingRun, "16 mounts: *" + slowestCall + " on drive3"}),
	}
}

// Each run of fairness has a new cluster, because it leaves gigabytes behind.
var fairnessRun = &command{
	name: "fairness", line: "agentdrive bench --workloads fairness --targets drive3", full: "--duration 800ms --runs 1", quick: tiny, repeats: 2,
}

var fairness = section{
	name: "fairness", commands: []*command{fairnessRun},
	tables: []table{
		floodTable("32 threads of synced appends", "synced appends", "ops/s"),
		floodTable("`mkdir`", "mkdir", "ops/s"),
		floodTable("sequential writes", "sequential write", "MiB/s"),
	},
}

func floodTable(label, flood, unit string) table {
	cell := func(metric string) series { return series{fairnessRun, flood + ", *" + metric + " on drive3"} }
	return table{"Flood of " + label, []row{
		{"light mount on another drive", "victim on another drive"},
		{"light mount on the same drive", "victim on the same drive"},
		{"light mount that pauses", "victim that pauses"},
		{"light mount that pauses, in another Raft group", "victim that pauses, in another group"},
	}, []column{
		values("Median, ms", cell(": p50")),
		values("As a multiple of the idle median", cell(": p50, of the idle time")),
		values("99th percentile, ms", cell(": p99")),
		values("Rate of the flood, "+unit, cell(": flood")),
		quotient("Of its rate alone", cell(": flood"), series{fairnessRun, flood + ", alone on drive3"}),
	}}
}

var snapshotRun = goBench("snapshots", "-bench Snapshots/sizes -benchtime 1x ./bench/harness -snapshots.files 100000 -report.json", "", "")

var snapshotColumns = []column{values("10", on(snapshotRun, "10")), values("10,000", on(snapshotRun, "10000")), values("100,000", on(snapshotRun, "100000"))}

var snapshots = section{
	name: "snapshots", commands: []*command{snapshotRun},
	tables: []table{{"Files in the drive", []row{
		{"snapshot, ms", "snapshot"},
		{"fork, ms", "fork"},
		{"diff of 10 changed files, ms", "diff of 10 files"},
		{"rollback of 10 changed files, s", "rollback of 10 files"},
		{"for comparison: 4 KiB write + fsync, ms", "reference: 4 KiB write + fsync"},
	}, snapshotColumns}},
}

var historyRun = goBench("history", "-bench HistoryCost ./metaserver/state", "-benchtime 1000x", "-benchtime 128x")

var historyCost = section{
	name: "history", commands: []*command{historyRun},
	tables: []table{{"Changes", []row{
		{"create, write and chmod a file of 2,000 bytes", "file"},
		{"a step of a [fleet](#many-mounts) of 64 agents that are one author", "step"},
		{"the same with 64 authors", "step_of_64_authors"},
	}, []column{
		values("Keys written", series{historyRun, "HistoryCost/*/history=false keys/op"}),
		values("With a history", series{historyRun, "HistoryCost/*/history=true keys/op"}),
		values("Bytes written", series{historyRun, "HistoryCost/*/history=false bytes/op"}),
		values("With a history", series{historyRun, "HistoryCost/*/history=true bytes/op"}),
		values("Lookups", series{historyRun, "HistoryCost/*/history=false gets/op"}),
		values("With a history", series{historyRun, "HistoryCost/*/history=true gets/op"}),
	}}},
}
