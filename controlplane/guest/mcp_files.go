package guest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/controlplane/guest/search"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

const (
	maxToolFile  = 4 << 20 // tools hold a file in memory
	maxLineRange = 250
)

// readText reads a regular UTF-8 file of at most limit bytes.
func readText(path string, limit int) (string, error) {
	if st, err := os.Stat(path); err != nil {
		return "", refused("read", err)
	} else if !st.Mode().IsRegular() {
		return "", errs.E("read", errs.Access, path+" is not a regular file", nil)
	}
	f, err := os.Open(path)
	if err != nil {
		return "", refused("read", err)
	}
	defer f.Close()
	switch data, err := io.ReadAll(io.LimitReader(f, int64(limit)+1)); {
	case err != nil:
		return "", refused("read", err)
	case len(data) > limit:
		return "", errs.E("read", errs.TooBig, fmt.Sprintf("%s is larger than %d KiB; read a part with a command such as head", path, limit>>10), nil)
	case !utf8.Valid(data):
		return "", errs.E("read", errs.Invalid, path+" is not UTF-8 text; read it with a command such as base64", nil)
	default:
		return string(data), nil
	}
}

type pathArgs struct {
	Path string `json:"path" jsonschema:"Absolute, or relative to the working directory"`
}

type fileText struct {
	Path    string `json:"path"`
	Content string `json:"content"`
}

type writeArgs struct {
	pathArgs
	Content     string `json:"content,omitempty"`
	IsDirectory bool   `json:"isDirectory,omitempty" jsonschema:"Create a directory instead"`
	Permissions string `json:"permissions,omitempty" jsonschema:"Octal, such as 0644"`
}

type replaceArgs struct {
	pathArgs
	OldString  string `json:"oldString" jsonschema:"Exact text, which must occur once unless replaceAll is set"`
	NewString  string `json:"newString"`
	ReplaceAll bool   `json:"replaceAll,omitempty"`
}

type removeArgs struct {
	pathArgs
	Recursive bool `json:"recursive,omitempty" jsonschema:"Also delete the contents of a directory"`
}

func (h *Handler) addFileTools(s *mcp.Server) {
	addTool(s, "fsGetWorkingDirectory", "Get the directory from which relative paths start.", func(context.Context, struct{}) (pathArgs, error) {
		return pathArgs{h.cfg.Dir}, nil
	})
	addTool(s, "fsListDirectory", "List a directory.", func(_ context.Context, in pathArgs) (*directory, error) { return list(h.local(in.Path)) })
	addTool(s, "fsReadFile", "Read a text file of up to 4 MiB.", func(_ context.Context, in pathArgs) (fileText, error) {
		text, err := readText(h.local(in.Path), maxToolFile)
		return fileText{h.local(in.Path), text}, err
	})
	addTool(s, "fsWriteFile", "Create or replace a file, and create its parent directories.", func(_ context.Context, in writeArgs) (done, error) {
		return h.writeEntry(h.local(in.Path), in.Content, in.Permissions, in.IsDirectory)
	})
	addTool(s, "fsEditFile", "Replace exact text in a file.", h.replaceTool)
	addTool(s, "fsDeleteFileOrDirectory", "Delete a file or directory.", func(_ context.Context, in removeArgs) (done, error) {
		if in.Path == "" {
			return done{}, errs.E("remove", errs.Invalid, "path is empty", nil)
		}
		return removeEntry(h.local(in.Path), in.Recursive)
	})
}

func (h *Handler) replaceTool(_ context.Context, in replaceArgs) (done, error) {
	path := h.local(in.Path)
	text, err := readText(path, maxToolFile)
	n := strings.Count(text, in.OldString)
	switch {
	case err != nil:
		return done{}, err
	case in.OldString == "" || n == 0:
		return done{}, errs.E("edit", errs.Invalid, "oldString is empty or does not occur in "+path, nil)
	case n > 1 && !in.ReplaceAll:
		return done{}, errs.E("edit", errs.Invalid, fmt.Sprintf("oldString occurs %d times; add surrounding text, or set replaceAll", n), nil)
	case n*len(in.NewString) > maxBody:
		return done{}, errs.E("edit", errs.TooBig, "the result would exceed 64 MiB", nil)
	}
	return done{fmt.Sprintf("Replaced %d occurrences", n), path}, h.writeFile(path, strings.NewReader(strings.ReplaceAll(text, in.OldString, in.NewString)), 0)
}

type listArgs struct {
	Path string `json:"relativeWorkspacePath"`
}

type fileSearchArgs struct {
	Query     string `json:"query" jsonschema:"Part of a path"`
	Directory string `json:"directory,omitempty"`
}

type grepArgs struct {
	Query          string `json:"query" jsonschema:"Regular expression"`
	CaseSensitive  bool   `json:"caseSensitive,omitempty"`
	IncludePattern string `json:"includePattern,omitempty" jsonschema:"Glob of the files to search"`
	ExcludePattern string `json:"excludePattern,omitempty" jsonschema:"Glob of the files to skip"`
}

type rangeArgs struct {
	TargetFile string `json:"targetFile"`
	First      int    `json:"startLineOneIndexed"`
	Last       int    `json:"endLineOneIndexedInclusive"`
}

type editArgs struct {
	TargetFile   string `json:"targetFile"`
	Instructions string `json:"instructions,omitempty" jsonschema:"One sentence that describes the edit"`
	CodeEdit     string `json:"codeEdit" jsonschema:"The changed lines, with a comment such as // ... existing code ... for the rest"`
}

type codeSearchArgs struct {
	Query             string   `json:"query" jsonschema:"What to look for, in natural language"`
	TargetDirectories []string `json:"targetDirectories,omitempty" jsonschema:"Globs of the directories to search, relative to the working directory"`
}

type matches[T search.Ranked | search.Hit] struct {
	Matches []T `json:"matches"`
}

func (h *Handler) addCodeTools(s *mcp.Server) {
	addTool(s, "codegenListDir", "List a directory.", func(_ context.Context, in listArgs) (*directory, error) { return list(h.local(in.Path)) })
	addTool(s, "codegenFileSearch", "Find up to 20 files by an approximate path.",
		func(ctx context.Context, in fileSearchArgs) (out matches[search.Ranked], err error) {
			scope := search.Scope{Dir: h.local(in.Directory), ExcludeDirs: search.DefaultExcludes, SkipHidden: true}
			if err = isDir(scope.Dir); err == nil {
				out.Matches, err = search.Fuzzy(ctx, scope, in.Query, defaultNames)
			}
			return out, err
		})
	addTool(s, "codegenGrepSearch", "Find up to 100 lines below the working directory that match a regular expression.",
		func(ctx context.Context, in grepArgs) (matches[search.Hit], error) {
			q := search.Query{Text: in.Query, Regexp: true, CaseSensitive: in.CaseSensitive, Limit: defaultHits}
			q.Scope = search.Scope{
				Dir: h.cfg.Dir, ExcludeDirs: search.DefaultExcludes,
				Patterns: node.SplitList(in.IncludePattern), ExcludeFiles: node.SplitList(in.ExcludePattern),
			}
			hits, err := h.engine.Content(ctx, q)
			return matches[search.Hit]{append([]search.Hit{}, hits...)}, err
		})
	addTool(s, "codegenReadFileRange", "Read up to 250 lines of a file.", func(_ context.Context, in rangeArgs) (fileText, error) {
		if in.First < 1 || in.Last < in.First || in.Last-in.First >= maxLineRange {
			return fileText{}, errs.E("read", errs.Invalid, "the range must start at line 1 or later and have 1 to 250 lines", nil)
		}
		text, err := readText(h.local(in.TargetFile), maxToolFile)
		lines := slices.Collect(strings.Lines(text))
		if err != nil || in.First > len(lines) {
			return fileText{}, cmp.Or[error](err, errs.E("read", errs.Invalid, fmt.Sprintf("the file has only %d lines", len(lines)), nil))
		}
		return fileText{h.local(in.TargetFile), strings.Join(lines[in.First-1:min(in.Last, len(lines))], "")}, nil
	})
	const needsModel = " Needs MORPH_API_KEY or RELACE_API_KEY in the sandbox."
	addTool(s, "codegenEditFile", "Have a model merge an abbreviated edit into a file."+needsModel, func(ctx context.Context, in editArgs) (done, error) {
		out, err := h.applyEdit(ctx, h.local(in.TargetFile), "", in.Instructions, in.CodeEdit)
		return done{out.Message, out.Path}, err
	})
	addTool(s, "codegenParallelApply", "Apply up to 50 edits like codegenEditFile, to different files in parallel."+needsModel, h.applyEdits)
	addTool(s, "codegenReapply", "Repeat the last edit of a file from its earlier content, with a stronger model if there is one."+needsModel, h.reapplyEdit)
	addTool(s, "codegenRerank", "Rank the files in a directory by their relevance to a query."+needsModel, h.rank)
	addTool(s, "codegenCodebaseSearch", "Find the files below the working directory that are relevant to a query."+needsModel,
		func(ctx context.Context, in codeSearchArgs) (ranking, error) {
			req := rankRequest{Query: in.Query}
			for _, dir := range in.TargetDirectories {
				req.globs = append(req.globs, path.Join("/", strings.TrimPrefix(dir, h.cfg.Dir), "**"))
			}
			return h.rank(ctx, req)
		})
}
