package mounter

import (
	"cmp"

	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// sharedPagesScope looks to a daemon of an earlier release like a mount that it cannot decode. So that daemon
// refuses to take over, instead of leaving the content mount unserved.
const sharedPagesScope = mountScope + "shared-pages"

// openSharedPages returns nil in a virtual machine, which has only one sandbox.
func openSharedPages(cfg Config) (*kernel.SharedPages, error) {
	if cfg.Guest.Cluster != nil {
		return nil, nil
	}
	scope := cfg.Holder.Scope(sharedPagesScope)
	shared := kernel.SharedPagesConfig{
		MinSize: *cmp.Or(cfg.MinSharedSize, new(uint64(meta.MinSharedSize))), Holder: scope, Metrics: cfg.Metrics, Logger: cfg.Log,
		BeforeUse: func() error {
			scope.UpgradeKeeper()
			return keeper.Save(scope, keptMount, "shared pages need a newer daemon")
		},
	}
	pages, err := kernel.NewSharedPages(shared)
	if errs.Is(err, errs.Corrupt) {
		cfg.Log.Error("cannot take over the shared pages; restart the programs that have large files open", "err", err)
		scope.Drop("")
		return kernel.NewSharedPages(shared)
	}
	return pages, err
}
