package buildoutput

import (
	"path"
	"slices"
	"strings"
)

// A cache is a file or directory that a tool makes again when it is missing or out of date. Being ignored
// by git is not enough, because .env files and databases are ignored too.

// CacheRule says under which condition a path is a cache.
type CacheRule int

// The conditions.
const (
	// IfMarked is for a name that says nothing. The path is a cache if it is ignored, and is a compiled
	// program or a directory for which HasCacheTag holds.
	IfMarked CacheRule = iota
	IfIgnored
	Always
	Never
)

// Names that only tools use, and names that projects also give to sources.
var (
	cacheNames = []string{
		"__pycache__", ".pytest_cache", ".mypy_cache", ".ruff_cache", ".eslintcache", ".stylelintcache", ".parcel-cache",
		".sass-cache", ".turbo", ".next", ".nuxt", ".svelte-kit", ".zig-cache", ".ccache",
	}
	cacheExtensions  = []string{".pyc", ".pyo", ".o", ".lo", ".gch", ".tsbuildinfo"}
	outputNames      = []string{"build", "dist", "target", "coverage", "htmlcov", ".coverage", ".cache", ".gradle"}
	outputExtensions = []string{".a", ".so", ".d", ".class"}
)

// CacheRuleFor takes an absolute path. It does not ask whether a directory above the path is a cache.
func CacheRuleFor(p string, isDir bool) CacheRule {
	dir, name := path.Split(p)
	switch {
	case strings.Contains(dir, "/.git/"):
		return Never
	case slices.Contains(cacheNames, name), !isDir && slices.Contains(cacheExtensions, path.Ext(name)):
		return Always
	case strings.HasSuffix(dir, "/node_modules/") && slices.Contains([]string{".cache", ".vite", ".vite-temp", ".tmp"}, name):
		return Always
	case isInstallRecord(p, isDir):
		return Always
	case strings.Contains(dir, "/node_modules/"), strings.Contains(dir, "/site-packages/"):
		return Never // no build repairs an installed package, although it has a directory "dist"
	case slices.Contains(outputNames, name), path.Ext(name) == ".egg-info", !isDir && slices.Contains(outputExtensions, path.Ext(name)):
		return IfIgnored
	}
	return IfMarked
}

// isInstallRecord reports whether a path is a package manager's record of what it has installed. The next
// install compares the record with the lock file. Examples are .package-lock.json, .modules.yaml and .yarn-integrity.
func isInstallRecord(p string, isDir bool) bool {
	dir, name := path.Split(p)
	if strings.HasSuffix(dir, "/node_modules/") && strings.HasPrefix(name, ".") {
		return !isDir || name == ".pnpm-store" // other directories, such as .bin and .pnpm, have installed files
	}
	return strings.HasSuffix(p, "/node_modules/.pnpm/lock.yaml") || strings.HasSuffix(p, "/.yarn/install-state.gz")
}

// HasCacheTag reports whether a directory declares itself a cache. has reports whether it has a name.
// Some tools also tag a Python environment, whose packages no build installs again.
func HasCacheTag(has func(name string) bool) bool { return has("CACHEDIR.TAG") && !has("pyvenv.cfg") }
