package consensus

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/replication/store"
)

const (
	currentTermKey = "CurrentTerm" // of the library, in its stable store
	// recoveryTerms puts a survivor beyond the terms that the others reached without it.
	recoveryTerms = 1 << 20
)

// StartedEmpty reports whether the replica in dir has not caught up since it started empty.
func StartedEmpty(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, catchUpName))
	return err == nil
}

// Survivor is a stopped replica whose group has lost its majority for good.
type Survivor struct {
	Group   uint32
	Members []Member // in the latest configuration
	// The end of its log. Of two survivors, the one with the higher Term, and then Index, is newer.
	Term, Index uint64

	g *Group
}

// WithSurvivor opens a stopped replica for the duration of use. It needs Dir, Group, ID,
// Log, Reserve and Applier of cfg. errs.NotExist: there is no voter's data. errs.Locked: it runs.
func WithSurvivor(cfg Config, use func(*Survivor) error) (err error) {
	noData := errs.E("consensus.recover", errs.NotExist, cfg.Dir+" does not hold the data of a voter", nil)
	if _, err := os.Stat(filepath.Join(cfg.Dir, identityName)); errors.Is(err, os.ErrNotExist) || StartedEmpty(cfg.Dir) {
		return noData
	}
	cfg = cfg.withDefaults()
	g := newGroup(cfg)
	g.cancel() // a full disk is an error
	if g.state, err = store.Open(store.Options{Dir: filepath.Join(cfg.Dir, stateName), Log: cfg.Log, Reserve: cfg.Reserve, Stop: g.ctx.Done()}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.closeFiles()) }()
	s := &Survivor{Group: cfg.Group, g: g}
	if err := g.openFiles(logSeams{}); err != nil {
		return err
	}
	if err := s.readMembers(); err != nil {
		return err
	}
	if !slices.ContainsFunc(s.Members, func(m Member) bool { return m.ID == cfg.ID && m.Voter }) {
		return noData
	}
	return use(s)
}

func (s *Survivor) readMembers() error {
	var config raft.Configuration
	if m := s.g.snaps.latest(); m != nil {
		s.Term, s.Index, config = m.Term, m.Index, m.raft().Configuration
	}
	err := s.g.eachEntry(s.Index, func(e *raft.Log) error {
		s.Term, s.Index = e.Term, e.Index
		if e.Type == raft.LogConfiguration {
			config = raft.DecodeConfiguration(e.Data)
		}
		return nil
	})
	for _, server := range config.Servers {
		s.Members = append(s.Members, Member{Peer{parseID(server.ID), string(server.Address)}, server.Suffrage == raft.Voter})
	}
	return err
}

// Preview is Group.Preview.
func (s *Survivor) Preview(read func(kv.View) error) error { return s.g.Preview(read) }

// ContinueAlone appends a configuration with only this replica, which therefore commits
// its whole log at its next start. The commands come before that configuration.
func (s *Survivor) ContinueAlone(commands ...[]byte) error {
	if len(s.Members) == 1 && len(commands) == 0 {
		return nil
	}
	self := s.Members[slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == s.g.cfg.ID })]
	term, err := s.g.log.GetUint64([]byte(currentTermKey))
	if err == nil {
		// If two survivors are recovered by mistake, their entries must not pass for the same.
		term += recoveryTerms * uint64(self.ID)
		err = s.g.log.SetUint64([]byte(currentTermKey), term)
	}
	if err != nil {
		return errs.E("consensus.recover", errs.IO, s.g.cfg.Dir, err)
	}
	alone := raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: serverID(self.ID), Address: raft.ServerAddress(self.Addr)}}}
	var entries []*raft.Log
	add := func(kind raft.LogType, data []byte) {
		entries = append(entries, &raft.Log{Index: s.Index + 1 + uint64(len(entries)), Term: term, Type: kind, Data: data})
	}
	for _, command := range commands {
		add(raft.LogCommand, command)
	}
	add(raft.LogConfiguration, raft.EncodeConfiguration(alone))
	return s.g.log.StoreLogs(entries)
}
