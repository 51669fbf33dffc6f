package transfer

import (
	"crypto/rand"
	"fmt"
	"strings"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func (f *fixture) snapshot() string {
	s, err := f.admin.CreateSnapshot(f.Context(), f.cfg.Drive, strings.ToLower(rand.Text()), "")
	f.ok(err)
	return s.Name
}

func (f *fixture) rollBack(snapshot string) {
	_, err := f.admin.Rollback(f.Context(), f.cfg.Drive, snapshot)
	f.ok(err)
}

// limit sets the drive's quota; 0 removes it.
func (f *fixture) limit(bytes uint64) {
	f.ok(f.admin.Leader(f.Context(), 1, meta.CallSetQuota, &meta.QuotaCall{Group: 1, Drive: f.drive.Client.DriveID(), MaxBytes: &bytes}, new(meta.Empty)))
}

func (f *fixture) wantPartials(want int) {
	f.Helper()
	list, err := new(partials).list(f.Context(), f.other)
	f.ok(err)
	f.equal(fmt.Sprint(len(list), " partial files"), fmt.Sprint(want, " partial files"))
}

// uploadsInVersions looks at the drive and at a fork while a file is half written.
func uploadsInVersions(f *fixture) {
	for i, size := range []int{largeFile / 2, 3 * largeFile} {
		for _, old := range []string{"", "f=old"} {
			dir, fork := fmt.Sprintf("/%d-%d", i, len(old)), fmt.Sprintf("versions-%d-%d", i, len(old))
			f.write("old" + dir + "/ " + strings.ReplaceAll(old, "f=", "old"+dir+"/f="))
			f.cp(&Job{}, "old"+dir+" "+dir)
			f.writeRandom("src/f", size)
			look := sync.OnceFunc(func() {
				_, err := f.admin.Fork(f.Context(), f.cfg.Drive, fork)
				f.ok(err)
				f.sameOnDrive("old"+dir, dir)
			})
			f.cp(&Job{To: f.drive, From: watched{Local{}, func(_ string, off uint64) {
				if off >= uint64(size/largeFile/2*largeFile) {
					look()
				}
			}}}, "src/f "+dir)
			f.sameOnDrive("src", dir)
			inFork := *f
			inFork.cfg.Drive = fork
			inFork.other = inFork.open()
			inFork.sameOnDrive("old"+dir, dir)
		}
	}
}

func rollbackDuringUpload(f *fixture) {
	f.writeRandom("src/big", 4*largeFile)
	var snapshot string
	f.cp(&Job{To: f.drive, From: watched{Local{}, func(_ string, off uint64) {
		if off == largeFile {
			snapshot = f.snapshot()
		} else if off == 3*largeFile {
			f.rollBack(snapshot)
		}
	}}}, "src /dst")
	f.sameOnDrive("src", "/dst")
}

// killedUploads checks that the space of a killed copy comes back.
func killedUploads(f *fixture) {
	kill := func(args string) {
		killed := f.open()
		_, err := f.copy(&Job{To: killed, From: watched{Local{}, func(_ string, off uint64) {
			if off == largeFile {
				f.ok(killed.sync(f.Context(), "/"))
			} else if off == 2*largeFile {
				f.expire(killed)
			}
		}}}, args)
		f.fails(err, errs.Expired)
	}
	f.writeRandom("src/big", 3*largeFile)
	kill("src /dst")
	f.wantPartials(1)
	_, err := f.other.Put(f.Context(), "/dst/"+namedPartialPrefix+hashOf("big"), strings.NewReader("of release 0.6"))
	f.ok(err)
	f.cp(&Job{}, "src /dst")
	f.sameOnDrive("src", "/dst")
	f.wantPartials(0)

	kill("src /abandoned")
	f.limit(6*largeFile + largeFile/2)
	_, err = f.copy(&Job{}, "src /second")
	f.fails(err, errs.Quota)
	f.cp(&Job{}, "src /second")
	f.wantPartials(0)
}
