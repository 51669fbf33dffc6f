package history

import (
	"fmt"
	"hash/crc32"
	"path"
	"strings"

	"agentdrive/metaserver/meta"
)

// Several agents may share one credential, so a record's author is the name of the credential,
// followed by the names of actors. below separates these parts in the store. Users write a colon
// instead, as in "team:alice". The colon is not stored, because the name of a credential may
// contain one: selecting "team" must find its actor alice, but not the credential "team:red".
const below = "\x00"

// AuthorWith returns the stored author for an actor who uses the credential author. actor may be empty.
func AuthorWith(author, actor string) string {
	if actor == "" {
		return author
	}
	return author + below + strings.ReplaceAll(actor, ":", below)
}

// AuthorOf is AuthorWith for a session. A mount without an actor's name gets a name made from its
// host and directory, such as "work-1a2b3c4d", which stays the same when the mount opens a new session.
func AuthorOf(token *meta.TokenFacts, client meta.ClientInfo) string {
	author, actor := token.Author(), token.Labels[meta.LabelActor]
	if strings.HasPrefix(token.Labels[meta.LabelWorkload], "job/") {
		author = AuthorWith(author, token.Labels[meta.LabelBearer]) // the task
	}
	if actor == "" && strings.Contains(client.Dir, "/") {
		name := strings.Map(func(r rune) rune {
			if r == '_' || r == '-' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' {
				return r
			}
			return -1
		}, path.Base(client.Dir))
		actor = fmt.Sprintf("%.24s-%08x", name, crc32.ChecksumIEEE([]byte(client.Host+client.Dir)))
	}
	return AuthorWith(author, actor)
}

// FullName returns a record's author as users write it.
func FullName(author string) string { return strings.ReplaceAll(author, below, ":") }

// namesOf appends the names that select a record's author. For "team:alice:test", these are "team",
// "team:alice" and "team:alice:test".
func namesOf(names []string, author string) []string {
	full := FullName(author)
	for i := range len(author) {
		if author[i] == below[0] {
			names = append(names, full[:i])
		}
	}
	return append(names, full)
}
