package network

import (
	"net/netip"
	"os"
	"slices"
	"testing"

	"go.yaml.in/yaml/v3"
)

// These tests only compare addresses with lists. Nothing is sent.
var metadataServices = []string{"169.254.169.254", "168.63.129.16"}

func TestMetadataServicesAreAlwaysDenied(t *testing.T) {
	text, err := os.ReadFile("../../../scripts/chart/values.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var chart struct {
		Workloads struct {
			Denied []string `yaml:"deniedNetworks"`
		}
	}
	if err := yaml.Unmarshal(text, &chart); err != nil {
		t.Fatal(err)
	}
	for name, list := range map[string][]netip.Prefix{"firewall": always(), "chart": prefixes(chart.Workloads.Denied...)} {
		denies := func(address string) bool {
			return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(netip.MustParseAddr(address)) })
		}
		for _, address := range metadataServices {
			if !denies(address) {
				t.Errorf("the %s admits %s", name, address)
			}
		}
		if denies("168.63.129.17") {
			t.Errorf("the %s denies a public address", name)
		}
	}
}
