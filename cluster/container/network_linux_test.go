package container_test

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

const fetch = "get() { until wget -qO- $1 2>&-; do sleep 0.05; done; }; "

// serve is a script that answers HTTP with a text.
func serve(address, text string) string {
	return "mkdir /www; echo " + text + " >/www/index.html; httpd -p " + address + " -h /www" + idle
}

func (m *machine) useNamespaces() {
	m.require(ownsNamespaces(), "a network of its own")
	m.Mode = cluster.Namespaces
}

func TestNamespacesMode(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.useNamespaces()
		m.start()
		labels := clusterparts.Labels{"app": "web"}
		m.ok(m.Services.Put(m.ctx(), "default/web", clusterparts.Service{
			Selector: labels,
			Ports:    []clusterparts.ServicePort{{Port: 80}},
		}))
		m.put("web", serve("80", "web"), workload.Pod{
			Labels: labels, Ports: []clusterparts.PodPort{{Port: 80}}, Restart: workload.Always,
			Containers: []workload.Container{
				{Name: "side", Image: busybox, Command: shell(serve("127.0.0.1:81", "side"))},
			},
		})

		m.put("client", idle, workload.Pod{
			HostAliases: []workload.HostAlias{{IP: "10.1.2.3", Names: []string{"alias"}}},
		})
		addr := m.awaitPod("web", isReady).Addrs[0]
		m.awaitPod("client", isReady)

		wantConnected := func() {
			m.Helper()
			m.equal("what the client gets", m.exec("client",
				fmt.Sprintf(fetch+"get %s; get web; get web.default.svc.cluster.local", addr)), "web\nweb\nweb\n")
			m.equal("what the pod has",
				m.exec("web", fetch+"get 127.0.0.1:81; hostname; hostname -i"), fmt.Sprintf("side\nweb\n%s\n", addr))
		}

		wantConnected()
		m.equal("another's localhost", m.exec("client",
			"nc 127.0.0.1 81 2>&- || nc 127.0.0.1 7000 2>&- || grep alias /etc/hosts"), "10.1.2.3\talias\n")

		network := m.exec("web", "readlink /proc/self/ns/net")
		if network == must(os.Readlink("/proc/self/ns/net"))+"\n" {
			m.Error("the pod has the machine's network")
		}

		// The next node process finds the namespace, and a container that it restarts joins the other there.
		m.stop(unix.SIGKILL)
		m.start()
		m.awaitExec("web")
		m.awaitExec("client")
		// It may end with the container.
		m.Exec(m.ctx(), "default/web", cluster.ExecOptions{Command: []string{"kill", "1"}})
		m.awaitPod("web", func(s workload.PodStatus) bool { return s.Restarts == 1 && s.Ready })
		wantConnected()
		m.equal("the namespace", m.exec("web", "readlink /proc/self/ns/net"), network)
	})
}

// awaitExec returns when a node that was started again has found the pod's container.
func (m *machine) awaitExec(name string) {
	m.Helper()
	m.awaitNil(func() error { return m.Exec(m.ctx(), "default/"+name, cluster.ExecOptions{Command: []string{"true"}}) })
}

func TestHostNetwork(t *testing.T) {
	scale.Gate(t)

	for _, mode := range []state.NetworkMode{cluster.Loopback, cluster.SharedAddress, cluster.Namespaces} {
		t.Run(string(mode), func(t *testing.T) {
			m := newMachine(t, "crun")
			m.Mode = mode
			if mode == cluster.Namespaces {
				m.useNamespaces()
				needIsolation(t, "ip")
				// Pods cannot reach 127.0.0.1.
				m.ok(nil, exec.Command("ip", "address", "replace", "192.0.2.1/32", "dev", "lo").Run())
				m.Listen = "192.0.2.1:7000"
			}

			m.start()
			labels := clusterparts.Labels{"app": "host"}
			m.ok(m.Services.Put(m.ctx(), "default/host", clusterparts.Service{
				Selector: labels,
				Ports:    []clusterparts.ServicePort{{Port: 8081, TargetPort: 8080}},
			}))
			m.put("host", serve("8080", "host"), workload.Pod{
				HostNetwork: true,
				Labels:      labels,
				Ports:       []clusterparts.PodPort{{Port: 8080}},
			})

			addr := m.awaitPod("host", isReady).Addrs[0]
			m.equal("its network and name", m.exec("host", "readlink /proc/self/ns/net; hostname"),
				must(os.Readlink("/proc/self/ns/net"))+"\n"+must(os.Hostname())+"\n")
			service := must(m.Services.Get(m.ctx(), "default/host")).Value.VIPs[0]
			m.run("client", fmt.Sprintf(fetch+"get %s:8080; get %s:8081", addr, service), workload.Pod{},
				"host\nhost\n")
		})
	}
}
