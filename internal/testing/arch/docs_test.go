package arch

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

const repository = "../../.."

var (
	codeBlock   = regexp.MustCompile("(?s)```.*?```|`[^`\n]*`")
	link        = regexp.MustCompile(`\]\(([^):]+)\)`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	notInAnchor = regexp.MustCompile(`[^a-z0-9 _-]`)
	citedPage   = regexp.MustCompile(`\bdocs/[\w/-]+\.md`)
)

func trackedFiles(t *testing.T, patterns ...string) []string {
	t.Helper()
	need.Commit(t, "HEAD")
	out, err := exec.Command("git", append([]string{"-C", repository, "ls-files", "--"}, patterns...)...).Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("git ls-files %v: %v", patterns, err)
	}
	return strings.Fields(string(out))
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repository, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func hasAnchor(page, anchor string) bool {
	for _, h := range heading.FindAllStringSubmatch(page, -1) {
		if strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-") == anchor {
			return true
		}
	}
	return false
}

func TestLinksResolve(t *testing.T) {
	for _, page := range trackedFiles(t, "*.md") {
		for _, l := range link.FindAllStringSubmatch(codeBlock.ReplaceAllString(readFile(t, page), ""), -1) {
			file, anchor, _ := strings.Cut(l[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}
			if _, err := os.Stat(filepath.Join(repository, target)); err != nil {
				t.Errorf("%s links to %s, which does not exist", page, l[1])
			} else if anchor != "" && !hasAnchor(readFile(t, target), anchor) {
				t.Errorf("%s links to %s, which has no such heading", page, l[1])
			}
		}
	}
}

// Error messages, comments and scripts name pages by their paths.
func TestCitedPagesExist(t *testing.T) {
	for _, file := range trackedFiles(t, "*.go", "*.md", "scripts", "Makefile") {
		for _, page := range citedPage.FindAllString(readFile(t, file), -1) {
			if _, err := os.Stat(filepath.Join(repository, page)); err != nil {
				t.Errorf("%s names %s, which does not exist", file, page)
			}
		}
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	index := readFile(t, "docs/README.md")
	for _, page := range trackedFiles(t, ":(glob)docs/*/*.md") {
		if !strings.Contains(index, "("+strings.TrimPrefix(page, "docs/")+")") || page != strings.ToLower(page) {
			t.Errorf("%s must have a lower-case name and be listed in docs/README.md", page)
		}
	}
}

func TestIndexListsEveryDecision(t *testing.T) {
	index := readFile(t, "docs/design/decisions/README.md")
	for _, page := range trackedFiles(t, "docs/design/decisions/0*.md") {
		if !strings.Contains(index, "("+filepath.Base(page)+")") {
			t.Errorf("%s must be listed in docs/design/decisions/README.md", page)
		}
	}
}
