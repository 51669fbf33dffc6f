package gitmerge

import "strings"

// section is all the text of a config file under one header, such as [branch "main"].
type section struct{ header, text string }

// parseConfig returns the sections in order, starting with the text before the first header.
// A header may occur several times: sections has each occurrence, and byHeader has their joined text.
func parseConfig(config string) (sections []section, byHeader map[string]string) {
	sections, byHeader = []section{{}}, map[string]string{}
	start, end, continued := 0, 0, false
	for line := range strings.Lines(config) {
		trimmed := strings.TrimSpace(line)
		if strings.HasPrefix(trimmed, "[") && !continued {
			sections, start = append(sections, section{header: trimmed}), end
		}
		end, continued = end+len(line), strings.HasSuffix(trimmed, `\`)
		sections[len(sections)-1].text = config[start:end]
	}
	for i := range sections {
		s := &sections[i]
		if s.text != "" && !strings.HasSuffix(s.text, "\n") {
			s.text += "\n"
		}
		byHeader[s.header] += s.text
	}
	return sections, byHeader
}

// maxConfig is the size of the largest config file that is merged.
const maxConfig = 256 << 10

// mergeConfig merges three-way by sections, and reports false if both sides have changed a section
// differently. For example, ours has added [remote "a"] and theirs [branch "b"]. Git appends both
// at the end of the file, so a merge by lines would conflict. The result has both sections.
func mergeConfig(base, ours, theirs string) (string, bool) {
	if max(len(base), len(ours), len(theirs)) > maxConfig {
		return "", false
	}
	_, was := parseConfig(base)
	ourSections, have := parseConfig(ours)
	theirSections, want := parseConfig(theirs)
	var result strings.Builder
	done := map[string]bool{}
	for i, s := range append(ourSections, theirSections...) {
		switch b, o, t := was[s.header], have[s.header], want[s.header]; {
		case t == b, t == o:
			if i < len(ourSections) {
				result.WriteString(s.text)
			}
		case o != b:
			return "", false
		case !done[s.header]:
			result.WriteString(t)
			done[s.header] = true
		}
	}
	return result.String(), true
}
