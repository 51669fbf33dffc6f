package guest

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"

	"agentdrive/controlplane/guest/search"
	"agentdrive/internal/errs"
)

// Limits of searches.
const (
	defaultNames = 20
	defaultHits  = 100
	maxHits      = 10_000
	maxContext   = 20 // lines on each side
)

// scope reads what all searches take.
func (h *Handler) scope(c *call, skipHidden bool) (search.Scope, query, error) {
	q := query{c.r.URL.Query()}
	dir, err := h.path(c)
	if err != nil {
		return search.Scope{}, q, err
	}
	s := search.Scope{
		Dir: dir, Patterns: q.list("patterns", nil), ExcludeDirs: q.list("excludeDirs", search.DefaultExcludes),
	}
	if err := q.flag("excludeHidden", skipHidden, &s.SkipHidden); err != nil {
		return s, q, err
	}
	return s, q, s.Check()
}

// isDir is an error unless path is a directory.
func isDir(path string) error {
	st, err := os.Stat(path)
	if err != nil {
		return refused("search", err)
	}
	if !st.IsDir() {
		return errs.E("search", errs.Invalid, path+" is not a directory", nil)
	}
	return nil
}

type foundNames struct {
	Matches []search.Match `json:"matches"`
	Total   int            `json:"total"`
}

// find lists files or directories by name.
func (h *Handler) find(c *call) error {
	s, q, err := h.scope(c, true)
	limit := 0
	if err != nil {
		return err
	}
	if err := q.number("maxResults", defaultNames, &limit); err != nil {
		return err
	}
	if err := isDir(s.Dir); err != nil {
		return err
	}
	kind := cmp.Or(q.Get("type"), search.File)
	if kind != search.File && kind != search.Directory {
		return errs.E("search", errs.Invalid, "invalid search type: must be file or directory", nil)
	}
	matches, err := search.Find(c.r.Context(), s, kind, limit)
	if err != nil {
		return err
	}
	return c.reply(foundNames{matches, len(matches)})
}

type rankedNames struct {
	Matches []search.Ranked `json:"matches"`
	Total   int             `json:"total"`
}

// fuzzySearch ranks paths by likeness. Some clients never send the query: then
// what follows the last existing directory of the path stands for it.
func (h *Handler) fuzzySearch(c *call) error {
	s, q, err := h.scope(c, true)
	limit := 0
	if err != nil {
		return err
	}
	if err := q.number("maxResults", defaultNames, &limit); err != nil {
		return err
	}
	text := q.Get("query")
	if !q.Has("query") {
		asked := s.Dir
		for isDir(s.Dir) != nil && s.Dir != "/" {
			s.Dir = filepath.Dir(s.Dir)
		}
		if asked != s.Dir {
			text, err = filepath.Rel(s.Dir, asked)
		}
	}
	if err != nil {
		return err
	}
	if err := isDir(s.Dir); err != nil {
		return err
	}
	matches, err := search.Fuzzy(c.r.Context(), s, text, limit)
	if err != nil {
		return err
	}
	return c.reply(rankedNames{matches, len(matches)})
}

type foundLines struct {
	Query   string       `json:"query"`
	Matches []search.Hit `json:"matches"`
	Total   int          `json:"total"`
}

// contentSearch finds lines that hold a text.
func (h *Handler) contentSearch(c *call) error {
	s, q, err := h.scope(c, false)
	s.Patterns = q.list("filePattern", nil)
	query := search.Query{Scope: s, Text: q.Get("query")}
	if err != nil {
		return err
	}
	if err := errors.Join(
		q.flag("caseSensitive", false, &query.CaseSensitive),
		q.number("contextLines", 0, &query.Context),
		q.number("maxResults", defaultHits, &query.Limit),
		isDir(s.Dir),
	); err != nil {
		return err
	}
	query.Context = min(query.Context, maxContext)
	if query.Limit == 0 || query.Limit > maxHits {
		query.Limit = maxHits
	}
	hits, err := h.engine.Content(c.r.Context(), query)
	if err != nil {
		return err
	}
	return c.reply(foundLines{query.Text, append([]search.Hit{}, hits...), len(hits)})
}
