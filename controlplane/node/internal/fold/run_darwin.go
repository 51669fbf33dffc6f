package fold

import (
	"context"

	"agentdrive/internal/errs"
)

func run(context.Context, Job) (Result, error) {
	return Result{}, errs.E("", errs.Unsupported, "overlays need Linux", nil)
}
