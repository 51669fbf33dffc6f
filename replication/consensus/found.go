package consensus

import (
	"errors"
	"path/filepath"

	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

// Found creates a stopped replica that is the only member of a new group, and whose log begins with the commands,
// in a term above the given one. It needs Addr, and what WithSurvivor needs of cfg. Dir must not exist.
func Found(cfg Config, term uint64, commands ...[]byte) (err error) {
	cfg = cfg.withDefaults()
	g := newGroup(cfg)
	g.cancel() // a full disk is an error
	if g.state, err = store.Open(store.Options{Dir: filepath.Join(cfg.Dir, stateName), Log: cfg.Log, Reserve: cfg.Reserve, Stop: g.ctx.Done()}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.closeFiles()) }()
	if err := g.openFiles(logSeams{}); err != nil {
		return err
	}
	if err := g.log.SetUint64([]byte(currentTermKey), term); err != nil {
		return errs.E("consensus.found", errs.IO, cfg.Dir, err)
	}
	return (&Survivor{Group: cfg.Group, Members: []Member{{Peer{cfg.ID, cfg.Addr}, true}}, g: g}).ContinueAlone(commands...)
}
