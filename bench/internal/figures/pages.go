package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

const performancePage, readmePage = "docs/reference/performance.md", "README.md"

// section is a part of the performance page that is measured and written as a whole.
type section struct {
	name       string
	commands   []*command
	references []*command // of earlier sections, whose results its tables also use
	plot       *plot
	tables     []table
	readme     *table
}

// write replaces the section's text in the pages. It changes nothing if the results are incomplete.
func (j *job) write(s section) error {
	r, err := j.load(s)
	if err != nil {
		return err
	}
	first := r[s.commands[0]]
	origin := fmt.Sprintf("Build `%s` on %s.\n", first.Build, first.Machine)
	parts := []string{commandLines(s, r), origin}
	files := map[string]string{}
	if s.plot != nil {
		image := "performance-" + s.name + ".svg"
		if files[filepath.Join(filepath.Dir(performancePage), image)], err = s.plot.svg(r); err != nil {
			return err
		}
		parts = append(parts, fmt.Sprintf("![%s](%s)\n", s.plot.title, image))
	}
	for _, t := range s.tables {
		text, err := t.markdown(r)
		if err != nil {
			return err
		}
		parts = append(parts, text)
	}
	if files[performancePage], err = j.pageWith(performancePage, s.name, parts...); err != nil {
		return err
	}
	if s.readme != nil {
		text, err := s.readme.markdown(r)
		if err != nil {
			return err
		}
		if files[readmePage], err = j.pageWith(readmePage, s.name, text, origin); err != nil {
			return err
		}
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(j.pages, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func commandLines(s section, r results) (lines string) {
	for _, c := range s.commands {
		lines += "    " + r[c].Line
		if times := len(r[c].Outputs); times > 1 {
			lines += fmt.Sprintf("    # %d times", times)
		}
		lines += "\n"
	}
	return lines
}

// pageWith returns a page that has the paragraphs between a section's markers.
func (j *job) pageWith(page, name string, paragraphs ...string) (string, error) {
	text, err := os.ReadFile(filepath.Join(j.pages, page))
	if err != nil {
		return "", err
	}
	begin, end := "<!-- figures:"+name+" -->", "<!-- /figures:"+name+" -->"
	before, rest, _ := strings.Cut(string(text), begin)
	_, after, found := strings.Cut(rest, end)
	if !found {
		return "", fmt.Errorf("%s needs the lines %s and %s", page, begin, end)
	}
	return before + begin + "\n\n" + strings.Join(paragraphs, "\n") + "\n" + end + after, nil
}
