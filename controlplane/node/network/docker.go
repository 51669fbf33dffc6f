package network

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// setDockerException exempts our devices from the policy DROP that Docker gives to the FORWARD chain of
// iptables, or ends that. An accept in our own table would not do, since a packet must pass every table.
// The rules go to the end of the chain, so an administrator's rule such as `-A DOCKER-USER -j DROP` still
// applies, as does our table. It does nothing without Docker, or with iptables-legacy.
func (n *Network) setDockerException(wanted bool) error {
	c, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return err
	}
	defer c.CloseLasting()
	filter := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"}
	if _, err := c.ListChain(filter, "DOCKER-USER"); err != nil {
		return nil
	}
	forward := &nftables.Chain{Table: filter, Name: "FORWARD"}
	rules, err := c.GetRules(filter, forward)
	if err != nil {
		return err
	}
	ours := slices.DeleteFunc(rules, func(r *nftables.Rule) bool {
		return !slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
			compare, ok := e.(*expr.Cmp)
			return ok && string(compare.Data) == n.prefix
		})
	})
	directions := []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME}
	if !wanted {
		directions = nil
	}
	if len(ours) == len(directions) {
		return nil
	}
	for _, r := range ours {
		if err := c.DelRule(r); err != nil {
			return err
		}
	}
	for _, key := range directions { // as iptables encodes `-i PREFIX+ -j ACCEPT`, so that it can still read the chain
		c.AddRule(&nftables.Rule{Table: filter, Chain: forward, Exprs: slices.Concat(device(key, n.prefix, true), []expr.Any{&expr.Counter{}}, verdict(expr.VerdictAccept))})
	}
	return c.Flush()
}
