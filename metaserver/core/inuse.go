package core

import (
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// FindUsers asks who uses some files of a drive. Answer: UsersFound.
type FindUsers struct {
	Token Token
	Drive meta.DriveID
	Files []meta.Ino // ascending
	// Pinning counts each mount that pins a file as meta.UseLocked. It is for lock files, which
	// git does not keep open. Only the holder of the blanket lease has to be asked.
	Pinning bool
	// Sessions, unless it is nil, limits the question to these. Those of them that cannot answer it are left out.
	// Session 0 stands for all.
	Sessions map[meta.SessionID]bool
	Except   meta.SessionID // is not asked
	// Flags are those of meta.AskUse. With meta.AskAfterPublish, Files is empty, and every session that can have buffered changes is asked.
	Flags uint64
}

// UsersFound answers FindUsers.
type UsersFound struct {
	Token Token
	Users []FileUser
	Err   error
}

// FileUser is a mount's use of a file.
type FileUser struct {
	meta.FileUse
	Client meta.ClientInfo
	Token  meta.TokenFacts

	Session meta.SessionID
}

func (FindUsers) event()   {}
func (UsersFound) effect() {}

// filesPerQuestion keeps an AskUse and its report below the size of a message.
const filesPerQuestion = 16 << 10

// inquiry is a FindUsers in progress.
type inquiry struct {
	FindUsers
	deadline Time
	pending  []*question
	users    []FileUser
	// after are the entries that were in flight at the start. The asker may have read a new file from one of
	// them, but its creator has the pin and the reply only when the core has heard that the entry is applied.
	after []Token
}

func (q *inquiry) id() uint64 {
	if q.Pinning {
		return uint64(q.Token) | meta.AskPinned
	}
	return uint64(q.Token) | q.Flags
}

func (q *inquiry) publishes() bool { return q.Flags&meta.AskAfterPublish != 0 }

// concerns reports whether a session is to be asked.
func (q *inquiry) concerns(se *session) bool {
	if se.ID == q.Except || q.publishes() && !se.mayWriteLocally() {
		return false
	}
	return q.Sessions == nil || (q.Sessions[se.ID] || q.Sessions[0]) && (se.stream == nil || se.stream.reportsUse)
}

// question is the part of an inquiry that concerns one session.
type question struct {
	se      *session
	askedOn *stream
	files   []meta.Ino // those that it pins
	awaited int        // reports, or the Ack of a recall
	uses    []meta.FileUse
}

// inquirer finds the users of files. Only a session that pins a file can have it open, so the others
// are not asked.
type inquirer struct {
	*env
	proposals *proposer
	sessions  *sessionTable
	recalls   *recaller

	active []*inquiry
}

func (in *inquirer) start(ev FindUsers) {
	q := &inquiry{FindUsers: ev, deadline: in.now + in.sessionLifetime()} // a dead mount's session ends first
	if ev.Flags&meta.AskUnpublished != 0 {
		q.after = slices.Sorted(maps.Keys(in.proposals.inFlight))
	}
	if d := in.sessions.drives[ev.Drive]; d != nil {
		for _, se := range d.sessions {
			if q.concerns(se) {
				q.pending = append(q.pending, &question{se: se})
			}
		}
	}
	in.active = append(in.active, q)
}

// advance needs no timer, because a leader steps at least once in each tickInterval.
func (in *inquirer) advance() {
	in.active = slices.DeleteFunc(in.active, func(q *inquiry) bool {
		if slices.ContainsFunc(q.after, func(entry Token) bool { return in.proposals.inFlight[entry] != nil }) {
			return false
		}
		q.pending = slices.DeleteFunc(q.pending, func(x *question) bool { return x.se.closing || in.settle(q, x) })
		if len(q.pending) == 0 {
			in.emit(UsersFound{Token: q.Token, Users: q.users})
		}
		return len(q.pending) == 0
	})
}

// settle asks a session on each of its streams, and reports whether the inquiry is done with it.
func (in *inquirer) settle(q *inquiry, x *question) bool {
	se := x.se
	if se.reclaimed && (x.askedOn == nil || se.stream != nil && se.stream != x.askedOn) {
		if x.files = se.mayPinAmong(q.Files); len(x.files) == 0 && !q.publishes() {
			return true
		}
		if q.Pinning && !se.hasBlanket() {
			for _, ino := range x.files {
				q.users = append(q.users, FileUser{meta.FileUse{Ino: ino, Kind: meta.UseLocked}, se.Client, se.Token, se.ID})
			}
			return true
		}
		if se.stream != nil {
			in.ask(q, x)
		}
	}
	switch answered := x.askedOn != nil && x.awaited == 0; {
	case answered && !x.askedOn.reportsUse:
		x.uses = visibleUses(se, x.askedOn, x.files)
	case answered:
	case in.now < q.deadline:
		return false
	default:
		x.uses = []meta.FileUse{{Kind: meta.UseSilent}}
	}
	for _, use := range x.uses {
		q.users = append(q.users, FileUser{use, se.Client, se.Token, se.ID})
	}
	return true
}

func (in *inquirer) ask(q *inquiry, x *question) {
	st := x.se.stream
	x.askedOn, x.awaited, x.uses = st, 0, nil
	if st.reportsUse {
		if q.publishes() {
			in.send(st, &meta.AskUse{ID: q.id()})
			x.awaited++
		}
		for files := range slices.Chunk(x.files, filesPerQuestion) {
			in.send(st, &meta.AskUse{ID: q.id(), Files: files})
			x.awaited++
		}
		return
	}
	var targets []recallTarget // an older mount reports only its locks, and only for a recall
	for _, ino := range x.files {
		if x.se.leaseKind(ino) == meta.LeaseWrite && x.se.lease(ino).managesLocks {
			targets = append(targets, recallTarget{holder: x.se, ino: ino, mode: meta.RecallDowngrade})
		}
	}
	if len(targets) > 0 {
		x.awaited++
		in.recalls.recall(targets, func() {
			if x.askedOn == st {
				x.awaited--
			}
		})
	}
}

// visibleUses returns what the leader knows of a mount that does not answer AskUse.
func visibleUses(se *session, st *stream, files []meta.Ino) (uses []meta.FileUse) {
	for _, ino := range files {
		for _, l := range se.drive.locks.table.OwnedOn(ino, se.ID) {
			uses = append(uses, l.Use())
		}
		if se.Mode != meta.ReadOnly && st.watches[ino] != nil {
			uses = append(uses, meta.FileUse{Ino: ino, Kind: meta.UseOpen})
		}
	}
	if se.Mode != meta.ReadOnly {
		uses = append(uses, meta.FileUse{Kind: meta.UseUnknown})
	}
	return uses
}

func (in *inquirer) onReport(st *stream, f *meta.UseReport) {
	for _, q := range in.active {
		for _, x := range q.pending {
			if q.id() != f.ID || x.askedOn != st || !st.reportsUse || x.awaited == 0 {
				continue
			}
			x.awaited--
			for _, use := range f.Uses {
				if _, asked := slices.BinarySearch(x.files, use.Ino); asked {
					x.uses = append(x.uses, use)
				}
			}
		}
	}
}

// fail ends all inquiries.
func (in *inquirer) fail(err error) {
	for _, q := range in.active {
		in.emit(UsersFound{Token: q.Token, Err: err})
	}
	in.active = nil
}

// mayPinAmong returns those of the ascending inodes that the session's kernel may refer to.
func (se *session) mayPinAmong(inos []meta.Ino) (pinned []meta.Ino) {
	if se.hasBlanket() {
		return inos
	}
	p := &se.pins
	if len(inos) < len(p.counts) {
		return slices.DeleteFunc(slices.Clone(inos), func(ino meta.Ino) bool { return p.counts[ino] == 0 })
	}
	for ino := range p.counts { // sorted below
		if _, found := slices.BinarySearch(inos, ino); found {
			pinned = append(pinned, ino)
		}
	}
	slices.Sort(pinned)
	return pinned
}
