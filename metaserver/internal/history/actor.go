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

// AuthorOf is AuthorWith for a session. A mount without an actor's name is recorded under its
// meta.MountName, which stays the same when the mount opens a new session. The last part of the stored
// author is then "/work" for the mount of a workload, and "node1:/mnt/work" for a mount on a host.
// Only such a part contains a slash.
func AuthorOf(token *meta.TokenFacts, client meta.ClientInfo) string {
	author, actor, workload := token.Author(), token.Labels[meta.LabelActor], token.Labels[meta.LabelWorkload]
	if strings.HasPrefix(workload, "job/") {
		author = AuthorWith(author, token.Labels[meta.LabelBearer]) // the task
	}
	if actor != "" || !strings.Contains(client.Dir, "/") {
		return AuthorWith(author, actor)
	}
	mount := meta.MountName(workload, client)
	if workload != "" {
		mount = strings.TrimPrefix(mount, workload+":")
	}
	mount = strings.ToValidUTF8(strings.ReplaceAll(mount, below, ""), "?") // the client chooses it
	if len(mount) > maxMountName {
		mount = fmt.Sprintf("%s-%08x", strings.ToValidUTF8(mount[:maxMountName], ""), crc32.ChecksumIEEE([]byte(mount)))
	}
	return author + below + mount
}

// maxMountName bounds the bytes of a mount's name in a record. A longer name is cut, and ends with a checksum.
const maxMountName = 200

// cutHostMount splits the stored author of a mount on a host into the credential and "HOST:DIR".
func cutHostMount(author string) (credential, mount string, found bool) {
	credential, mount, _ = strings.Cut(author, below)
	return credential, mount, !strings.Contains(mount, below) && strings.Index(mount, "/") > 0
}

// namesHost reports whether the credential is the cluster key on the mount's own host.
func namesHost(credential, mount string) bool {
	host, _, _ := strings.Cut(mount, ":")
	return credential == "host/"+host
}

// FullName returns a record's author as users write it, such as "sandbox/red:/work" or
// "user/ann:laptop:/mnt/work". It names a host only once, as in "host/node1:/mnt/work".
func FullName(author string) string {
	if credential, mount, found := cutHostMount(author); found && namesHost(credential, mount) {
		return "host/" + mount
	}
	return strings.ReplaceAll(author, below, ":")
}

// PublicName is FullName for callers who may not learn the directories of a host. A mount on
// a host gets a name such as "host/node1:work-1a2b3c4d".
func PublicName(author string) string {
	credential, mount, found := cutHostMount(author)
	if !found {
		return FullName(author)
	}
	name := strings.Map(func(r rune) rune {
		if r == '_' || r == '-' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' {
			return r
		}
		return -1
	}, path.Base(mount))
	return fmt.Sprintf("%s:%.24s-%08x", credential, name, crc32.ChecksumIEEE([]byte(mount)))
}

// namesOf appends the names that select a record's author. For "team:alice:test", these are "team",
// "team:alice" and "team:alice:test". A mount on a host is also selected by its PublicName, and by
// its meta.MountName alone if the credential confirms the host.
func namesOf(names []string, author string) []string {
	for i := range len(author) {
		if author[i] == below[0] {
			names = append(names, FullName(author[:i]))
		}
	}
	if credential, mount, found := cutHostMount(author); found {
		names = append(names, PublicName(author))
		if namesHost(credential, mount) {
			names = append(names, mount)
		}
	}
	return append(names, FullName(author))
}
