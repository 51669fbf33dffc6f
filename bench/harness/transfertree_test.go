package harness

import (
	"fmt"
	"testing"
)

// BenchmarkTransferTree compares `agentdrive cp -r` of Go's source tree with an untar through
// a mount. Only cp's times include starting a session and making the files durable.
func BenchmarkTransferTree(b *testing.B) {
	s := newSnapshotBench(b)
	s.part(func() {
		s.column = "drive"
		s.table = s.report.addTable("Copying Go's source tree", []string{s.column})
		s.do(func() error { return s.sources.makeArchive(s.ctx) })
		cp := func(name, src, dst string) {
			s.settle()
			s.elapsed(name, func() error { return s.cluster.run("cp", "-r", src, dst) })
		}
		tree := s.sources.path(treeName)
		for range s.cfg.Runs {
			drive := s.newName()
			s.admin("drive", "create", drive)
			s.settle()
			s.mounted(drive, func(dir string) { s.elapsed("untar through a mount", s.untar(dir+"/untar")) })
			cp("cp -r to the drive", tree, drive+":/cp")
			cp("cp -r again, unchanged", tree, drive+":/cp")
			cp("cp -r from the drive", drive+":/cp", s.ext4+"/"+drive)
			s.do(s.command("diff", "-r", tree, s.ext4+"/"+drive))
		}
	})(b)
	fmt.Println(s.report.Markdown())
}
