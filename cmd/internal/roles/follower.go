package roles

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/kube"
	"agentdrive/controlplane/platform"
	"agentdrive/controlplane/replica"
)

// followerProtocol must rise when a follower could no longer serve for a leader of the last release.
const followerProtocol = 1

// followerGateway has the router serve gateway requests itself while it follows a leader with the same settings.
func followerGateway(c ControlPlane, e *replica.Election, router *replica.Router, config platform.Config) (*platform.Follower, error) {
	settings, err := builder.LoadSettings(string(c.Data))
	if err != nil {
		return nil, err
	}
	var remote node.Remote
	allowed, place := slices.SortedFunc(slices.Values(settings.Allowed()), netip.AddrPort.Compare), ""
	if c.Kubernetes != nil {
		remote, place = kube.NewRemote(c.Key), e.Self.Site
	} else if slices.ContainsFunc(allowed, func(a netip.AddrPort) bool { return a.Addr().IsLoopback() }) {
		place = e.Self.Host // a model's provider may run there
	}
	if config.Regions, err = c.regions(); err != nil {
		return nil, err
	}
	config.Records, config.SecretKey, config.Log = e.Records, string(c.Key.StorageKey()), e.Log
	config.AllowCallbacks, config.RootCAs = allowed, settings.Transport().TLSClientConfig.RootCAs
	config.GatewayURL, config.PreviewDomains = c.Config.GatewayURL, c.Config.PreviewDomains
	f, err := platform.NewFollower(config, platform.Leader{Gateway: router.LeaderGateway(), Slots: router.LeaderSlots()}, remote)
	if err != nil {
		return nil, err
	}
	digest := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%d %q %q %q %q %q %q",
		followerProtocol, place, allowed, settings.CABundle(), c.Config.GatewayURL, c.Config.PreviewDomains, c.Config.Regions)))
	if c.Peer != nil {
		e.Self.Gateway = digest
	}
	router.Follow(digest, f)
	return f, nil
}
