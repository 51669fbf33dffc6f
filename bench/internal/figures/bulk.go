package main

// bulkPair is a target and its floor. Each pair has its own command, so that no other cluster runs beside it.
type bulkPair struct {
	run           *command
	target, floor string
}

func newBulkPair(name, target, floor, flags string) bulkPair {
	return bulkPair{bench(name, "--workloads bulk --targets "+target+","+floor+flags, "--duration 500ms --runs 3", tiny), target, floor}
}

func (p bulkPair) ofTarget(detail string) series {
	return series{p.run, "bulk: *" + detail + " on " + p.target}
}
func (p bulkPair) ofFloor(detail string) series {
	return series{p.run, "bulk: *" + detail + " on " + p.floor}
}

var (
	bulkDrive  = newBulkPair("bulk-drive", "untrusted3", "floor", "")
	bulkTLS    = newBulkPair("bulk-tls", "remoteuntrusted3", "remotefloor", "")
	bulkVolume = newBulkPair("bulk-volume", "volume3", "floorvolume", "")
	bulkNear   = newBulkPair("bulk-1ms", "remoteuntrusted3", "remotefloor", " --delay 1ms")
	bulkFar    = newBulkPair("bulk-20ms", "remoteuntrusted3", "remotefloor", " --delay 20ms")

	bulkRows = []row{
		{"write + fsync, MiB/s", "write + fsync"},
		{"cold sequential read, MiB/s", "cold sequential read"},
		{"cold 4 KiB read, ops/s", "cold 4 KiB read"},
		{"direct 4 KiB read, depth 16, ops/s", "direct 4 KiB read, depth 16"},
	}
)

func (p bulkPair) costTable(title string) table {
	const used = ", processor time"
	return table{title, bulkRows, []column{
		values("Rate", p.ofTarget("")),
		values("Floor's", p.ofFloor("")),
		quotient("Rate, of the floor's", p.ofTarget(""), p.ofFloor("")),
		values("Processor time, s/GiB or µs/op", p.ofTarget(used)),
		values("Floor's", p.ofFloor(used)),
		quotient("Time, as a multiple of the floor's", p.ofTarget(used), p.ofFloor(used)),
		values("Bytes fetched for each byte", p.ofTarget(", fetched")),
	}}
}

func (p bulkPair) delayTable(title string) table {
	return table{title, bulkRows, []column{
		values("Drive", p.ofTarget("")),
		quotient("Of its rate without delay", p.ofTarget(""), bulkTLS.ofTarget("")),
		values("Floor", p.ofFloor("")),
		quotient("Of its rate without delay", p.ofFloor(""), bulkTLS.ofFloor("")),
	}}
}

var bulk = section{
	name: "bulk", commands: []*command{bulkDrive.run, bulkTLS.run, bulkVolume.run},
	tables: []table{bulkDrive.costTable("Drive"), bulkTLS.costTable("Drive with TLS"), bulkVolume.costTable("Volume")},
}

var bulkDelay = section{
	name: "bulk-delay", commands: []*command{bulkNear.run, bulkFar.run}, references: []*command{bulkTLS.run},
	tables: []table{bulkNear.delayTable("1 ms of delay"), bulkFar.delayTable("20 ms of delay")},
}
