package harness

import (
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

func TestWithoutPostgres(t *testing.T) {
	allWorkloads, installations := workloads, postgresInstallations
	t.Cleanup(func() { workloads, postgresInstallations = allWorkloads, installations })
	workloads = slices.DeleteFunc(slices.Clone(workloads), func(w workload) bool { return w.name != "pgbench" })
	postgresInstallations = t.TempDir()
	t.Setenv("PATH", t.TempDir())

	cfg := smallConfig(t, Dir{Name: "a", Path: t.TempDir()})
	report, err := Run(t.Context(), cfg)
	if err != nil || !strings.Contains(report.Markdown(), "needs PostgreSQL") {
		t.Errorf("the default workloads: %v, %+v", err, report)
	}
	cfg.Workloads = []string{"pgbench"}
	if _, err := Run(t.Context(), cfg); !errs.Is(err, errs.NotExist) || errs.HintOf(err) == "" {
		t.Errorf("asking for pgbench: %v", err)
	}
}
