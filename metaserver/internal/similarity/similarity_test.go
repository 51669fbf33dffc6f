package similarity

import (
	"slices"
	"testing"
)

func TestMatches(t *testing.T) {
	var x Index
	for _, text := range []string{"1\n2\n3\n4\n", "1\n1\n1\n1\n", "4\n3\nx\ny\n", ""} {
		x.Add([]byte(text))
	}
	for text, want := range map[string][]Match{
		"1\n2\n3\n4\n": {{0, 100}, {2, 50}}, "1\n1\n": {{1, 50}}, "1\n": nil, "": nil, "1\r\n2\r\n3\r\n4\r\n": {{0, 200.0 / 3}},
	} {
		if got := x.Matches([]byte(text)); !slices.Equal(got, want) || want != nil && !x.MayMatch(len(text)) {
			t.Errorf("%q matches %v, want %v", text, got, want)
		}
	}
	if x.MayMatch(3) || x.MayMatch(17) {
		t.Error("a file of less than half or more than twice the size may match")
	}
}
