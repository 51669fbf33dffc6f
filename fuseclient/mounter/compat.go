package mounter

import "agentdrive/internal/daemon/keeper"

// This file has the saved state that is shaped for daemons up to release 0.6, which do not read
// the list of required features. New state gets a scope of its own and a keeper.Feature.

// sharedPagesScope is where release 0.6 keeps the content mount. Earlier releases take it for a drive's mount.
const sharedPagesScope = mountScope + "shared-pages"

// excludeDaemonsWithoutSharedPages saves a mount that daemons before release 0.6 cannot decode.
// So they refuse to take over, instead of leaving the content mount unserved.
func excludeDaemonsWithoutSharedPages(scope *keeper.Scope) error {
	return keeper.Save(scope, keptMount, "shared pages need a newer daemon")
}
