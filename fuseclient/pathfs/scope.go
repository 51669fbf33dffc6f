package pathfs

import (
	"context"
	"fmt"
	"sync"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Scope holds the inodes that its calls return and the files that it opens, until Release.
// They stay readable even if they are deleted. Use one for each request or file: it costs
// nothing at the servers. Safe for concurrent use.
//
// Package direct exports Scope, Draft and Reader, so their methods are public and frozen.
// Add new methods to Tree.
type Scope struct {
	client *fuseclient.Client
	cred   meta.Cred

	mu           sync.Mutex // guards the fields below; leaf
	pinned, open []meta.Ino
}

// NewScope returns an empty scope whose methods create files as cred.
func NewScope(c *fuseclient.Client, cred meta.Cred) *Scope { return &Scope{client: c, cred: cred} }

// Sub returns an empty scope of the same session, to be released separately.
func (s *Scope) Sub() *Scope { return NewScope(s.client, s.cred) }

// Cred returns the credentials given to NewScope.
func (s *Scope) Cred() meta.Cred { return s.cred }

// Release closes the scope's files, discards its uncommitted drafts and unpins its inodes.
// The scope can be used again.
func (s *Scope) Release() {
	s.mu.Lock()
	pinned, open := s.pinned, s.open
	s.pinned, s.open = nil, nil
	s.mu.Unlock()
	for _, ino := range open {
		s.client.CloseFile(ino)
	}
	for _, ino := range pinned {
		s.client.Forget(ino, 1)
	}
}

// Call executes op, with the Cred that it has, and returns its result.
func Call[T meta.Result](ctx context.Context, s *Scope, op meta.Op) (result T, err error) {
	if ctx.Err() != nil {
		return result, ended(ctx)
	}
	answer := s.client.Do(kernel.NewCall(ctx.Done(), 0), op)
	if answer.Err != nil {
		return result, explain(ctx, answer.Err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r := answer.Result.(type) {
	case *meta.EntryResult:
		s.pinned = append(s.pinned, r.Attr.Ino)
	case *meta.DirResult:
		for i := 0; r.Plus && i < len(r.Entries); i++ {
			s.pinned = append(s.pinned, r.Entries[i].Attr.Ino)
		}
	}
	result, ok := answer.Result.(T)
	if !ok {
		return result, errs.E("direct.call", errs.Corrupt, fmt.Sprintf("%T returned %T", op, answer.Result), nil)
	}
	return result, nil
}

// Do is Call without the result.
func (s *Scope) Do(ctx context.Context, op meta.Op) error {
	_, err := Call[meta.Result](ctx, s, op)
	return err
}

// Open opens a regular file, which some scope must hold, until Release.
func (s *Scope) Open(ino meta.Ino) *fuseclient.File {
	f := s.client.File(ino)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = append(s.open, ino)
	return f
}

// Sync returns once the buffered changes of the whole session are durable.
func (s *Scope) Sync(ctx context.Context) error { return explain(ctx, s.client.Sync(ctx)) }

// Lost returns an error if the session has ever lost a buffered change, which Sync may not see.
func (s *Scope) Lost() error { return s.client.Lost() }

// explain replaces the error of a call that ctx has interrupted.
func explain(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return ended(ctx)
	}
	return err
}

func ended(ctx context.Context) error {
	if ctx.Err() == context.DeadlineExceeded {
		return errs.E("", errs.Timeout, "the drive did not respond in time", ctx.Err()).WithHint("check `agentdrive status`")
	}
	return errs.E("", errs.Canceled, "", ctx.Err())
}
