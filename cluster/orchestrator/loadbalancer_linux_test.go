package orchestrator_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestLoadBalancersOnNodesAndTheNameOfTheRegistry(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootProgram(t, "orchestrator", "network: {loadBalancersOnNodes: true}", "a", "b", "client")
	server, worker, client := machines[0], machines[1], machines[2]
	server.start("orchestrator up")
	worker.join(server, "worker")
	server.pushBusybox()

	token := server.succeeds("orchestrator token login", "")
	server.postJSON(token, "pods", webPod("b", "busybox nslookup -type=a registry.cluster.local. >/registry;"+
		"busybox cp /var/run/secrets/kubernetes.io/serviceaccount/ca.crt /;", ""))
	expose := func(name string, port int, policy string) {
		server.postJSON(token, "services", fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"type": "LoadBalancer",
			"selector": {"app": "web"}, "ports": [{"port": %d, "targetPort": 8080}], "externalTrafficPolicy": %q}}`,
			name, port, policy))
	}

	expose("web", 80, "Cluster")
	client.await("curl -fsm2 http://10.0.0.1", "1500")
	client.await("curl -fsm2 http://10.0.0.2", "1500")

	// With an Ingress, the gateways keep the port that they still have.
	ingresses := curlAPI(token, "/apis/networking.k8s.io/v1/namespaces/default/ingresses")
	server.succeeds(ingresses+` --fail-with-body -d '{"metadata": {"name": "web"},
		"spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}}'`, "")
	server.await(ingresses+" | grep 10.0.0.1", "")

	expose("gateway", 443, "Cluster")
	expose("api", 6443, "Cluster")
	expose("login", 22, "Cluster")
	expose("near", 81, "Local")
	client.await("curl -fsm2 http://10.0.0.2:81", "1500")
	for name, want := range map[string]int{"web": 2, "near": 1, "gateway": 0, "api": 0, "login": 0} {
		service := server.succeeds(curlAPI(token, "/api/v1/namespaces/default/services/"+name), "LoadBalancer")
		if strings.Count(service, `"10.0.0.`) != want {
			t.Errorf("want %d addresses: %s", want, service)
		}
	}

	// The pod has found the registry, whose certificate has that name, and which still asks for a login.
	answer := strings.Fields(client.succeeds("curl -fs http://10.0.0.2/registry", "Address: 10.96."))
	catalog := "cd /var/lib && curl -fsO http://10.0.0.2/ca.crt && curl -sS --cacert ca.crt " +
		"--resolve registry.cluster.local:443:" + answer[len(answer)-1] + " https://registry.cluster.local/v2/_catalog"
	worker.succeeds(catalog, "UNAUTHORIZED")
	worker.succeeds(catalog+" -u any:"+token, "busybox")
}
