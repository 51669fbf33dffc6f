package mounter

import (
	"cmp"

	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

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
			scope.Require(keeper.SharedPages)
			return excludeDaemonsWithoutSharedPages(scope)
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
