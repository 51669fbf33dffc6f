//go:build long

package clients

import (
	"net/http"
	"testing"

	"agentdrive/bench/cluster"
)

// notOnKubernetes has the cases of a single host that the cluster does not run, and why.
var notOnKubernetes = map[string]string{
	"escape":               "only the NetworkPolicy separates pods, and the test's network plugin does not enforce it",
	"connection-limit":     "pods reach the API through a Service, which does not limit connections",
	"host-commands":        "`image list`, `status` and `s3-key` show the images, sandboxes and endpoint of the host that they run on",
	"agent-recovery":       "it reads the log lines of the moment before a crash, which another replica does not have",
	"nested":               "it signals the daemons of a single host, and restarts that with `down` and `up`",
	"overlay-recovery":     "it signals the daemons of a single host, and restarts that with `down` and `up`",
	"volume-recovery":      "it reads the files of a single host's daemons, and restarts that with `down` and `up`",
	"second-control-plane": "it is about a control plane without --peer-listen; the chart's replicas have that",

	// Of examples.mjs and examples.py.
	"sandbox/upgrade": "a pod's sandbox API cannot be upgraded",
	"egress-gateway":  "there are no egress gateways",
	"regions":         "it expects egress gateways and their addresses",
	"nextjs":          "the cluster lacks its image, which takes many minutes to build and gigabytes on the nodes",
	"interpreter":     "the cluster lacks its image, which takes many minutes to build and gigabytes on the nodes",
}

// singleHostCases runs those of TestClients, and the SDKs' cases of TestEdge, TestExamples and TestModels.
func singleHostCases(t *testing.T, k *kube, bin string) {
	p := installation{
		client: func(t *testing.T) *cluster.Cluster { return k.client(t, bin) }, // so that a failure ends only its case
		crash:  k.killLeader, tasks: 24, exceptions: notOnKubernetes, losesLayers: true,
	}
	p.commonCases(t)
	t.Run("examples", func(t *testing.T) {
		p.together(t, exampleCases(k.dir+"/txt", notOnKubernetes))
		p.together(t, edgeCases)
	})
	p.start(t, "models", func(t *testing.T, c *cluster.Cluster) {
		o := serveOutside(t)
		o.connect(t, c)
		modelCases(t, c, o)
		do(t, c, "connection", "delete", "collector") // its server ends with this case
	})
}

// killLeader returns when the other replica leads, and a new one follows.
func (k *kube) killLeader(t *testing.T) {
	leader, _ := k.leader(t)
	k.sh(t, `kill -KILL "$1"; kubectl -n storage delete pod --field-selector "status.podIP=$2"`, k.replicaPID(t, leader), leader)
	k.leader(t)
	http.DefaultClient.CloseIdleConnections()
}
