package harness

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
)

const (
	archiveName    = "tree.tar"
	repositoryName = "tree.git"
	npmPackageName = "tree.tgz"
	wheelName      = "tree-1.0-py3-none-any.whl"
	treeName       = "package/tree" // npm expects a top directory named "package"
)

// sources builds the inputs of the workloads, all from one source tree, so that
// no workload needs a network.
type sources struct {
	dir   string
	cfg   *Config
	files int // in the generated tree
}

// large returns the sources of the tree workload, whose tree has a size of its own.
func (s *sources) large() *sources {
	if s.cfg.Tree != "" || s.cfg.TreeFiles == 0 {
		return s
	}
	return &sources{dir: s.path("large"), cfg: s.cfg, files: s.cfg.TreeFiles}
}

func (s *sources) makeLargeArchive(ctx context.Context) error { return s.large().makeArchive(ctx) }

func (s *sources) path(name string) string { return filepath.Join(s.dir, name) }

func (s *sources) run(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if _, err := output(ctx, s.dir, nil, args...); err != nil {
			return err
		}
	}
	return nil
}

// makeArchive creates the tree and its tar archive, unless they exist.
func (s *sources) makeArchive(ctx context.Context) error {
	if stat(s.path(archiveName)) == nil {
		return nil
	}
	if err := os.MkdirAll(s.path(treeName), 0o755); err != nil {
		return err
	}
	if s.cfg.Tree != "" {
		return s.run(ctx, []string{"tar", "-cf", archiveName, "--exclude=.git", "-C", s.cfg.Tree, "."},
			[]string{"tar", "-xf", archiveName, "-C", treeName})
	}
	if err := generateTree(ctx, s.path(treeName), s.files); err != nil {
		return err
	}
	return s.run(ctx, []string{"tar", "-cf", archiveName, "-C", treeName, "."})
}

// generateTree writes the same text files on every call: nine to a directory,
// with log-normal sizes around a median of 1,800 bytes, as in the source of Go.
func generateTree(ctx context.Context, root string, files int) error {
	random := rand.New(rand.NewPCG(1, 2))
	dirs := []string{root}
	for i := 0; i < files && ctx.Err() == nil; i++ {
		if i%9 == 0 {
			dirs = append(dirs, fmt.Sprintf("%s/dir%d", dirs[(len(dirs)-1)/6], i/9))
			if err := os.Mkdir(dirs[len(dirs)-1], 0o755); err != nil {
				return err
			}
		}
		var text []byte
		for size := min(1800*math.Exp(1.9*random.NormFloat64()), 3<<20); len(text) < int(size); {
			text = fmt.Appendf(text, "value%d = compute(input%d, %d)\n", random.IntN(100), random.IntN(100), random.IntN(10000))
		}
		if err := os.WriteFile(fmt.Sprintf("%s/file%d.txt", dirs[len(dirs)-1], i), text, 0o644); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (s *sources) makeRepository(ctx context.Context) error {
	if err := s.makeArchive(ctx); err != nil {
		return err
	}
	git := func(args ...string) []string {
		return append([]string{"git", "--git-dir", repositoryName, "--work-tree", treeName,
			"-c", "user.name=bench", "-c", "user.email=bench@localhost", "-c", "gc.auto=0"}, args...)
	}
	return s.run(ctx, []string{"git", "init", "-q", "--bare", repositoryName},
		git("add", "--all", "--force"), git("commit", "-q", "-m", "tree"), git("repack", "-adq", "--window=0"))
}

func (s *sources) makeNPMPackage(ctx context.Context) error {
	if err := s.makeArchive(ctx); err != nil {
		return err
	}
	if err := os.WriteFile(s.path("package/package.json"), []byte(`{"name": "tree", "version": "1.0.0"}`), 0o644); err != nil {
		return err
	}
	return s.run(ctx, []string{"tar", "-czf", npmPackageName, "package"})
}

func (s *sources) makeWheel(ctx context.Context) error {
	if err := s.makeArchive(ctx); err != nil {
		return err
	}
	f, err := os.Create(s.path(wheelName))
	if err != nil {
		return err
	}
	defer f.Close()
	wheel := zip.NewWriter(f)
	add := func(name string, data []byte) error {
		w, err := wheel.Create(name)
		if err == nil {
			_, err = w.Write(data)
		}
		return err
	}
	root := os.DirFS(s.path("package"))
	return errors.Join(
		fs.WalkDir(root, "tree", func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			data, err := fs.ReadFile(root, path)
			return errors.Join(err, add(path, data), ctx.Err())
		}),
		add("tree-1.0.dist-info/METADATA", []byte("Metadata-Version: 2.1\nName: tree\nVersion: 1.0\n")),
		add("tree-1.0.dist-info/WHEEL", []byte("Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")),
		add("tree-1.0.dist-info/RECORD", nil),
		wheel.Close())
}
