package container_test

import (
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestServicesHaveNamesWithoutDNS(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	labels := clusterparts.Labels{"app": "web"}
	m.ok(m.Services.Put(m.ctx(), "default/web", clusterparts.Service{
		Selector: labels,
		Ports:    []clusterparts.ServicePort{{Port: 8081, TargetPort: 8080}},
	}))
	m.put("server", serve("$POD_IP:8080", "web"), workload.Pod{
		Labels: labels,
		Ports:  []clusterparts.PodPort{{Port: 8080}},
	})
	m.awaitPod("server", isReady)
	m.run("client", fetch+"get web:8081; get web.default.svc.cluster.local:8081", workload.Pod{}, "web\nweb\n")
}

func TestDNSPoliciesOfContainers(t *testing.T) {
	scale.Gate(t)

	const (
		ofMachine = "nameserver 192.0.2.53\nsearch corp.test\n"
		ofCluster = "nameserver 169.254.53.53\n" +
			"search default.svc.cluster.local svc.cluster.local cluster.local corp.test\noptions ndots:5\n"
	)

	m := newMachine(t, "crun")
	m.useNamespaces()
	m.ResolvConf = m.shared("resolv.conf")
	check(os.WriteFile(m.ResolvConf, []byte(ofMachine), 0o644))
	m.start()

	passedOn, _ := os.ReadFile("/etc/resolv.conf") // the machine may have none
	cases := map[string]struct {
		hostNetwork bool
		resolver    workload.Resolver
		want        string
	}{
		"first":      {false, workload.Resolver{}, ofCluster},
		"default":    {false, workload.Resolver{Machine: true}, ofMachine},
		"first-host": {true, workload.Resolver{}, string(passedOn)},
		"with-host":  {true, workload.Resolver{Cluster: true}, ofCluster},
		"none-host":  {true, workload.Resolver{Only: true, Servers: []string{"192.0.2.1"}}, "nameserver 192.0.2.1"},
	}

	for name, c := range cases {
		m.put(name, "cat /etc/resolv.conf", workload.Pod{HostNetwork: c.hostNetwork, Resolver: c.resolver})
	}

	for name, c := range cases {
		m.awaitPod(name, hasSucceeded)
		m.equal("the resolv.conf of "+name, strings.TrimSpace(m.log(name)), strings.TrimSpace(c.want))
	}
}
