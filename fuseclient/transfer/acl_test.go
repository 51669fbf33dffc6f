package transfer

import (
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/testacl"
	"agentdrive/metaserver/meta"
)

// acls replaces files that have an ACL with one of mode 0644.
func acls(f *fixture) {
	f.fill("f=old")
	onDrive := func(use func(file meta.Attr) error) {
		s := f.drive.Tree()
		defer s.Release()
		file, err := s.Lookup(f.Context(), meta.RootIno, "f")
		f.ok(err)
		f.ok(use(file))
	}
	onDrive(func(file meta.Attr) error {
		return f.drive.Tree().Do(f.Context(), &meta.SetXattr{Ino: file.Ino, Name: meta.XattrAccessACL, Value: []byte(testacl.OneUser)})
	})
	wantACL := func(file meta.Attr) error {
		acl, err := f.drive.Tree().Xattr(f.Context(), file, meta.XattrAccessACL)
		f.equal(string(acl), testacl.OneUser)
		return err
	}
	_, err := f.drive.Put(f.Context(), "/f", strings.NewReader("streamed"))
	f.ok(err)
	onDrive(wantACL)
	f.write("up/f=newer")
	f.cp(&Job{}, "up /")
	onDrive(wantACL)
	f.equal(f.cp(&Job{}, "up /"), "")
	onDrive(wantACL)

	f.fill("d/f=remote")
	f.write("down/f=old")
	f.ok(unix.Setxattr("down/f", meta.XattrAccessACL, []byte(testacl.OneUser), 0))
	for range 2 {
		f.cp(&Job{}, "/d down")
		acl := make([]byte, len(testacl.OneUser))
		_, err = unix.Getxattr("down/f", meta.XattrAccessACL, acl)
		f.ok(err)
		f.equal(string(acl), testacl.OneUser)
	}
	text, _ := os.ReadFile("down/f")
	f.equal(string(text), "remote")
}
