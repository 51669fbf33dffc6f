package setup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/members"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// pollPause is the time between looks at the units and the cluster.
const pollPause = 500 * time.Millisecond

// Result is the state of the cluster after Run.
type Result struct {
	Serving bool `json:"serving"`
	// WaitingFor lists the hosts that a new cluster still needs.
	WaitingFor []string `json:"waiting_for"`
	// Message says that in words, with the next step.
	Message string `json:"message"`
}

// poll calls look until that names nothing more to wait for. It fails as soon as one of the units does.
func (s *installer) poll(ctx context.Context, files []string, look func() (pending string, _ error)) error {
	started, noted := time.Now(), time.Now()
	for {
		if err := retry.Sleep(ctx, pollPause); err != nil {
			return errs.E("", errs.Interrupted, "", err).WithHint("run this command again to finish")
		}
		pending, lookErr := look()
		for _, name := range files {
			if err := checkRunning(ctx, unitOf(name)); err != nil {
				return err
			}
		}
		switch {
		case lookErr != nil || pending == "":
			return lookErr
		case time.Since(started) > s.Timeout:
			return refuse(errs.Timeout, fmt.Sprintf("still waiting after %v: %s", s.Timeout, pending),
				"the services keep trying; check that the firewalls let the hosts reach each other's servers (TCP ports 7001 and 7002 by default), "+
					"see `journalctl -u 'agentdrive-*'`, and run this command again")
		case time.Since(noted) > probeTimeout:
			noted = time.Now()
			s.Note("waiting: " + pending)
		}
	}
}

// health also lets the host's commands remember the members.
func (s *installer) health(ctx context.Context) (admin.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*probeTimeout)
	defer cancel()
	memory := members.Memory{Data: s.setting(client, "DATA"), Configured: s.servers, Key: s.key}
	servers, _ := memory.Find(ctx)
	mc, err := connect(servers, s.key)
	if err != nil {
		return admin.Status{}, err
	}
	defer mc.Close()
	view, err := mc.Map(ctx)
	if err != nil {
		return admin.Status{}, err
	}
	if err := memory.Save(view); err != nil {
		return admin.Status{}, err
	}
	return admin.New("", mc, s.key).Health(ctx)
}

// isMember reports whether this host's server of a role is up and has joined.
func (s *installer) isMember(st admin.Status, role string) bool {
	return slices.ContainsFunc(st.Servers, func(server admin.Server) bool {
		return server.Role == role && fmt.Sprint(server.ID) == s.setting(role, "ID") &&
			server.State == admin.StateUp && (role == chunkserver || server.Membership == string(meta.ServerActive))
	})
}

func (s *installer) awaitMembership(ctx context.Context) error {
	return s.poll(ctx, []string{metaserver}, func() (string, error) {
		st, err := s.health(ctx)
		if err != nil {
			return err.Error(), nil
		} else if !s.isMember(st, metaserver) {
			return "this host's metadata server has not joined; the other hosts must be able to connect to it", nil
		}
		return "", nil
	})
}

// await waits until the cluster serves with this host, or only other founders are missing.
func (s *installer) await(ctx context.Context) (result Result, err error) {
	result.WaitingFor = []string{}
	err = s.poll(ctx, s.files(), func() (string, error) {
		st, err := s.health(ctx)
		if err == nil {
			result.Serving, result.Message = st.Serving, describe(st)
			return s.pending(ctx, st), nil
		} else if !s.forming {
			return err.Error(), nil
		}
		if own, err := s.probe(ctx, s.self.Host); own == "" || err != nil {
			return "this host's metadata server does not answer", nil
		}
		missing, err := s.missingFounders(ctx)
		if len(missing) == 0 {
			return "all hosts have started, but have not elected a leader", err
		}
		for _, h := range missing {
			result.WaitingFor = append(result.WaitingFor, h.String())
		}
		result.Message = fmt.Sprintf("this host is ready; the cluster is waiting for %s\nrun the same command there; if you already have, %s",
			joinHosts(missing), missing[0].firewallHint())
		return "", nil
	})
	return result, err
}

// pending names what keeps a cluster that has formed from serving with this host.
func (s *installer) pending(ctx context.Context, st admin.Status) string {
	switch {
	case !st.Serving:
		return "the cluster is not serving: " + strings.Join(st.Degraded, "; ")
	case st.VersionRising:
		return "the cluster version has yet to rise"
	case s.planned[chunkserver] != nil && !(s.isMember(st, metaserver) && s.isMember(st, chunkserver)):
		return "this host's servers have not joined"
	case s.ControlPlane:
		if state := plane.In(cluster.Dir(s.setting(controlplane, "DATA"))).Look(ctx).ControlPlane; state.State != plane.Up {
			return "the control plane is " + state.State + ": " + state.Why
		}
	}
	return ""
}

// describe sums up a cluster that is serving, and names the next step.
func describe(st admin.Status) string {
	count := map[string]int{}
	var down []string
	for _, server := range st.Servers {
		count[server.Role]++
		if server.State != admin.StateUp {
			down = append(down, server.Address)
		}
	}
	text := fmt.Sprintf("the cluster is serving; metadata servers: %d, chunk servers: %d, copies: %d", count[metaserver], count[chunkserver], st.Copies)
	switch {
	case len(down) > 0:
		text += "\nwarning: no answer from " + strings.Join(down, ", ") + "; see `agentdrive status`"
	case count[metaserver] == 2:
		text += "\nadd a third host: with two, the cluster stops if either fails"
	case st.Copies == 1 && count[chunkserver] >= 3:
		text += "\nto survive the loss of a host, run `agentdrive cluster set --copies 3`"
	}
	return text
}
