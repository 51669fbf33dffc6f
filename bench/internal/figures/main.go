// Command figures measures the current build, and writes the tables and plots of
// docs/reference/performance.md and of the README. "make figures" runs it in the
// root of the repository. The sections are listed in sections.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"syscall"
	"time"
)

// job is one run of this program.
type job struct {
	program    string // the agentdrive binary
	build      string // its version
	results    string // the directory of the raw results
	pages      string // the directory that holds the README and docs
	quick      bool
	renderOnly bool
}

func main() {
	log.SetFlags(log.Ltime)
	j := &job{program: "bin/agentdrive", results: "bin/figures", pages: "."}
	only := flag.String("only", "", "a regular expression that selects sections by name")
	flag.StringVar(&j.build, "build", "dev", "the version of bin/agentdrive")
	flag.BoolVar(&j.quick, "quick", false, "try the sections with tiny sizes, and write a copy of the pages in bin/figures-quick")
	flag.BoolVar(&j.renderOnly, "render", false, "measure nothing, and write the pages from the results of earlier runs")
	flag.Parse()
	if flag.NArg() > 0 {
		log.Fatalf("unexpected argument %q; select sections with -only", flag.Arg(0))
	}
	if j.quick {
		j.results, j.pages = "bin/figures-quick", "bin/figures-quick"
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := j.run(ctx, *only)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

// run writes each section as soon as it is measured, so that a later failure or an interrupt loses nothing.
func (j *job) run(ctx context.Context, only string) error {
	selected, err := selectSections(only)
	if err != nil {
		return err
	}
	if err := j.prepare(); err != nil {
		return err
	}
	var failures []error
	for i, s := range selected {
		if ctx.Err() != nil {
			failures = append(failures, fmt.Errorf("interrupted before section %s", s.name))
			break
		}
		log.Printf("section %s (%d of %d)", s.name, i+1, len(selected))
		start := time.Now()
		if err := j.update(ctx, s); err != nil {
			log.Printf("section %s FAILED: %v", s.name, err)
			failures = append(failures, fmt.Errorf("section %s is unchanged: %w", s.name, err))
			continue
		}
		log.Printf("section %s is written, after %v", s.name, time.Since(start).Round(time.Second))
	}
	return errors.Join(failures...)
}

func selectSections(only string) (selected []section, err error) {
	pattern, err := regexp.Compile("(?i)" + only)
	if err != nil {
		return nil, fmt.Errorf("select sections: %w", err)
	}
	var names []string
	for _, s := range sections {
		names = append(names, s.name)
		if pattern.MatchString(s.name) {
			selected = append(selected, s)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("no section matches %q; choose from %v", only, names)
	}
	return selected, nil
}

// prepare creates the directory of the results. A quick run also gets its copy of the pages.
func (j *job) prepare() error {
	if err := os.MkdirAll(j.results, 0o755); err != nil || !j.quick {
		return err
	}
	for _, page := range []string{performancePage, readmePage} {
		text, err := os.ReadFile(page)
		if err != nil {
			return err
		}
		path := filepath.Join(j.pages, page)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, text, 0o644)); err != nil {
			return err
		}
	}
	return nil
}

func (j *job) update(ctx context.Context, s section) error {
	if !j.renderOnly {
		for _, c := range s.commands {
			if err := j.measure(ctx, c); err != nil {
				return err
			}
		}
	}
	return j.write(s)
}
