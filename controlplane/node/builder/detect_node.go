package builder

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
)

// packageJSON is what a build needs of package.json.
type packageJSON struct {
	Main, PackageManager string
	Engines              json.RawMessage
	Scripts              struct{ Build, Prod, Start string }
}

// nodeManagers are the package managers, in the order in which their lock files count.
var nodeManagers = []struct {
	name  string
	locks []string
}{
	{"npm", []string{"npm-shrinkwrap.json", "package-lock.json"}},
	{"pnpm", []string{"pnpm-lock.yaml"}},
	{"yarn", []string{"yarn.lock"}},
	{"bun", []string{"bun.lock", "bun.lockb"}},
}

var (
	// localPackage matches settings with which an installation needs the source code.
	localPackage = regexp.MustCompile(`(?m)"(workspaces|preinstall|install|postinstall|prepare)"\s*:|\b(file|link):|"\.\.?/[^"]*\.tgz"|` +
		`patchedDependencies|^packages:|yarn-path|offline-mirror|"prisma"`)
	pnpmLockVersion = regexp.MustCompile(`lockfileVersion: ['"]?(\d+)`)
	// pnpmOfLock has the releases for old lock files, which a newer pnpm would ignore.
	pnpmOfLock = map[string]string{"5": "7", "6": "8"}
)

func (r *recipe) addNode(files *sourceFiles) error {
	var p packageJSON
	if err := json.Unmarshal([]byte(files.text("package.json")), &p); err != nil {
		return fmt.Errorf("package.json: %w", err)
	}
	if wanted := p.engine("node"); wanted != "" {
		r.before = append(r.before, step("use_node", wanted))
	}
	m, err := p.manager(files)
	if err != nil {
		return err
	}
	r.addNodePackages(files, m)
	run := func(script string) []string {
		if m.name == "npm" {
			return []string{"npm", "run", script, "--no-update-notifier"}
		}
		return []string{m.name, "run", script}
	}
	if p.Scripts.Build != "" {
		r.after = append(r.after, "RUN "+strings.Join(run("build"), " "))
	}
	switch main := cmp.Or(p.Main, files.first("index.js", "server.js")); {
	case p.Scripts.Prod != "":
		r.command = run("prod")
	case p.Scripts.Start != "":
		r.command = run("start")
	case m.name == "bun" && strings.HasSuffix(main, ".ts"):
		r.command = run(main)
	case main != "":
		r.command = []string{"node", main}
	}
	return nil
}

func (p packageJSON) engine(name string) string {
	var engines map[string]string
	_ = json.Unmarshal(p.Engines, &engines) // npm also ignores the obsolete list form
	return engines[name]
}

// nodeManager is a project's package manager. Version and lock file are optional.
type nodeManager struct{ name, version, lock string }

func (p packageJSON) manager(files *sourceFiles) (nodeManager, error) {
	name, version, _ := strings.Cut(p.PackageManager, "@")
	version, _, _ = strings.Cut(version, "+") // a checksum follows
	var named, locked nodeManager
	for _, m := range nodeManagers {
		lock := files.first(m.locks...)
		if m.name == name {
			named = nodeManager{name, version, lock}
		}
		if lock != "" && locked.lock == "" {
			locked = nodeManager{name: m.name, lock: lock}
		}
	}
	if named.name != name {
		return named, fmt.Errorf("package.json: packageManager is %.80q; use npm, pnpm, yarn or bun, or add a Dockerfile", p.PackageManager)
	}
	if named.lock != "" {
		return named, nil
	}
	return cmp.Or(locked, named, nodeManager{name: "npm"}), nil
}

func (r *recipe) addNodePackages(files *sourceFiles, m nodeManager) {
	needsSource := localPackage.MatchString(files.text("package.json") + "\n" + files.text("pnpm-workspace.yaml") + files.text(".yarnrc"))
	tool, version, install := m.name, m.version, step("install_"+m.name)
	switch m.name {
	case "npm":
		verb := "install"
		if m.lock != "" {
			verb = "ci"
		}
		install = "RUN npm " + verb + " --no-audit --no-fund --no-update-notifier --cache /tmp/npm && rm -rf /tmp/npm"
		version = "" // the one that came with Node.js reads every lock file
	case "pnpm":
		if format := pnpmLockVersion.FindStringSubmatch(files.head(m.lock)); format != nil {
			version = cmp.Or(version, pnpmOfLock[format[1]])
		}
		version = cmp.Or(version, "10")
	case "yarn":
		if strings.HasPrefix(version, "1.") || version == "" && !strings.Contains(files.head(m.lock), "__metadata:") {
			version, install = cmp.Or(version, "1"), step("install_yarn_classic")
			break
		}
		// Plugins and patches are in .yarn. With node_modules, a plain `node` finds the packages.
		tool, version, needsSource = "@yarnpkg/cli-dist", cmp.Or(version, "4"), true
		r.before = append(r.before, "ENV YARN_NODE_LINKER=node-modules YARN_ENABLE_TELEMETRY=0")
	case "bun":
		version = cmp.Or(version, "1")
	}
	if version != "" {
		r.before = append(r.before, step("node_tool", tool+"@"+version))
	}
	r.install(install, needsSource, files.existing("package.json", m.lock, ".npmrc", "pnpm-workspace.yaml", ".pnpmfile.cjs", ".yarnrc", "bunfig.toml"))
}
