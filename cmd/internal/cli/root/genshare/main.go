// Command genshare writes man pages and shell completions into a directory laid
// out like /usr/share.
package main

import (
	"log"
	"os"
	"path/filepath"

	"github.com/spf13/cobra/doc"

	"agentdrive/cmd/internal/cli/root"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: genshare DIR")
	}
	tree := root.Tree()
	for dir, generate := range map[string]func(dir string) error{
		"man/man1": func(dir string) error {
			return doc.GenManTree(tree, &doc.GenManHeader{Source: "Agent Drive", Manual: "Agent Drive Manual"}, dir)
		},
		"bash-completion/completions": func(dir string) error { return tree.GenBashCompletionFileV2(dir+"/agentdrive", true) },
		"zsh/site-functions":          func(dir string) error { return tree.GenZshCompletionFile(dir + "/_agentdrive") },
		"fish/vendor_completions.d":   func(dir string) error { return tree.GenFishCompletionFile(dir+"/agentdrive.fish", true) },
	} {
		dir = filepath.Join(os.Args[1], dir)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			log.Fatal(err)
		}
		if err := generate(dir); err != nil {
			log.Fatal(err)
		}
	}
}
