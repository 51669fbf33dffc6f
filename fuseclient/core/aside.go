package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// Dirty pages of a mapping can be driven out of a file that is not held exclusively:
// a page that was read while a recall was being answered is dirtied without a word.
// The recall waits for them, and the servers, who would have to execute them, for the
// recall. So they are answered at once and written after it, aside.
//
// Until then own reads see them over what the servers say. That is exact: a Write and
// a change by another session exclude each other at the servers, and the answer to the
// Write leaves them before the other change begins. So a map that has what others
// wrote after it never comes before that answer. Own later changes wait for it.

// writeAside answers for such pages and writes them when it can.
func (wb *writeBack) writeAside(r *request) {
	w := *r.write
	wb.c.answer(r, &meta.AttrResult{Attr: meta.Attr{Ino: w.Ino, Mode: meta.ModeRegular}, Off: w.Off}, nil)
	wb.c.journal.asides++
	number := wb.c.journal.asides
	wb.c.journalWrite(BufferedWrite{Ino: w.Ino, Number: number, Off: w.Off, Data: w.Data, Cred: w.Cred, KillPriv: w.KillPriv, Aside: true}, 0)
	wb.appendFile(&request{write: &w, quiet: true, aside: number})
}

// aside reports whether pages of the file are still to be written aside.
func (f *file) aside() bool {
	return slices.ContainsFunc(f.appends, func(a *appending) bool { return a.req.quiet })
}

// afterAside calls fn once no pages of an inode are to be written aside any more, at
// once if none are.
func (wb *writeBack) afterAside(ino meta.Ino, r *request, fn func()) {
	f, ok := wb.files.Get(ino)
	if !ok || !f.aside() {
		fn()
		return
	}
	a := &appending{req: r, file: f, turn: fn}
	r.app = a
	f.appends = append(f.appends, a)
}

// afterAllAside is afterAside for every inode.
func (wb *writeBack) afterAllAside(r *request, fn func()) {
	var inos []meta.Ino
	wb.files.Scan(func(ino meta.Ino, f *file) bool {
		if f.aside() {
			inos = append(inos, ino)
		}
		return true
	})
	left := len(inos) + 1
	step := func() {
		if left--; left == 0 {
			fn()
		}
	}
	for _, ino := range inos {
		wb.afterAside(ino, r, step)
	}
	step()
}
