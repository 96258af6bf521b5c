package container_test

import (
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestServicesHaveNamesWithoutDNS(t *testing.T) {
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
