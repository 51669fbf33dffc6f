package timeline

import (
	"fmt"
	"hash/crc32"
	"path"
	"strings"

	"agentdrive/metaserver/meta"
)

// below separates the parts of a record's author: the credential's name, and the actors. Users write a colon
// instead. That is not stored, because a credential's name may have one: "team" must not select "team:red".
const below = "\x00"

// AuthorWith returns the author of an actor's records. actor may be empty.
func AuthorWith(author, actor string) string {
	if actor == "" {
		return author
	}
	return author + below + strings.ReplaceAll(actor, ":", below)
}

// AuthorOf is AuthorWith for a session. A mount without a name gets one from its host and directory, which outlasts its sessions.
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

// namesOf appends the names that select a record's author: the credential's, and that of each actor.
func namesOf(names []string, author string) []string {
	full := FullName(author)
	for i := range len(author) {
		if author[i] == below[0] {
			names = append(names, full[:i])
		}
	}
	return append(names, full)
}
