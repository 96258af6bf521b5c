package orchestrator_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestBadValuesAreRefusedByTheNode(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	for i, c := range []struct{ text, want string }{
		{"name: Big", "name: "},
		{"listen: nowhere", "listen: "},
		{"advertise: 0.0.0.0", "advertise: "},
		{"labels: {'a b': c}", "labels"},
		{"failover: 1s", "failover: "},
		{"learner: true", "learner"},
		{"network: {namespaces: [A]}", "network.namespaces[0]: "},
		{"network: {resolvers: [0.0.0.0]}", "network.resolvers"},
		{"network: {loadBalancers: [10.0.0.9/24]}", "network.loadBalancers"},
		{"network: {loadBalancerRanges: [10.0.0.9-10.0.0.1]}", "network.loadBalancerRanges"},
		{"network: {loadBalancerRanges: [127.0.0.5-127.0.0.5]}", "network.loadBalancerRanges"},
		{"logs: {fileSize: 1}", "logs.fileSize: "},
		{"logs: {files: 1}", "logs.files: "},
		{"workers: {connectRate: -1}", "workers.connectRate: "},
		{"gateway: {http: nowhere}", "gateway.http"},
		{"gateway: {https: nowhere}", "gateway.https"},
		{"containers: {reserved: {memory: 1Pi}}", "containers.reserved[memory]: "},
		{"containers: {mirrors: {docker.io: [':']}}", "containers.mirrors["},
		{"api: {listen: nowhere}", "api.listen: "},
		{"api: {hosts: ['a b']}", "api.hosts[0]: "},
		{"api: {auditLog: /}", "api.auditLog: "},
		{"api: {issuer: {url: id.example.com}}", "api.issuer.url: "},
		{"api: {limits: {streams: -2}}", "api.limits.streams: "},
	} {
		writeText(t, filepath.Join(m.Home, "bad.yaml"), c.text)
		said, err := m.Run(m.ctx, nil, fmt.Sprint("exec timeout 100 orchestrator up -config bad.yaml -dir node", i))
		if err == nil {
			t.Errorf("%s is accepted", c.text)
		}
		expectOperatorsWords(t, said, c.want)
	}
}

func TestSettingsSetRefusesAReserveBeyondTheMachine(t *testing.T) {
	options := useSettings(t, "")
	expectRun(t, options, "settings set containers.reserved.memory 1Pi", 1, "unchanged: containers.reserved[memory]: ")
	expectRun(t, options, "settings set containers.reserved.pids 5000000", 1, "must be less than the machine's")
	expectRun(t, options, "settings set containers.reserved.memory 1Mi", 0, "Saved")

	// The file may be another machine's.
	writeText(t, "settings.yaml", "containers: {reserved: {memory: 1Pi}}")
	expectRun(t, options, "settings set logs.files 3", 0, "Saved")
}

func TestDoctorNamesSettingsThatDoNotFitTheMachine(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	writeText(t, filepath.Join(m.Home, "bad.yaml"),
		"{containers: {reserved: {memory: 1Pi}}, devices: {files: {a.test/b: {paths: [/dev/fuze]}}}}")

	said, err := m.Run(m.ctx, nil, "orchestrator doctor -config bad.yaml")
	if err == nil {
		t.Error("doctor finds no problem")
	}
	expectOperatorsWords(t, said, "problem    settings    The node cannot start with containers.reserved[memory]: is ")
	expectOperatorsWords(t, said, "warning    devices     devices.files[a.test/b]: /dev/fuze does not exist")
}

// pushBusybox gives the cluster the image registry.cluster.local/busybox:1.
func (m *machine) pushBusybox() {
	m.t.Helper()

	layer := imagefile.Layer{"bin/sh": {Link: "busybox"}}
	m.check(layer.AddProgram("bin/busybox", "busybox"))
	archive := must(imagefile.Image{Env: []string{"PATH=/bin"}, Layers: []imagefile.Layer{layer}}.Archive())

	_, err := m.Run(m.ctx, archive, "orchestrator image push - busybox:1")
	m.check(err)
}

// postJSON creates an object in the namespace "default".
func (m *machine) postJSON(token, resource, object string) {
	m.t.Helper()
	_, err := m.Run(m.ctx, strings.NewReader(object),
		curlAPI(token, "/api/v1/namespaces/default/"+resource)+" --fail-with-body -d @-")
	m.check(err)
}

// webPod serves its MTU on port 8080, after running a script. spec has further members, each with a comma.
func webPod(node, script, spec string) string {
	script += "busybox cat /sys/class/net/eth0/mtu >/index.html; exec busybox httpd -f -p 8080"
	return fmt.Sprintf(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}},
		"spec": {"nodeName": %q, %s "containers": [{"name": "web", "image": "registry.cluster.local/busybox:1",
		"command": ["sh", "-c", %q]}]}}`, node, spec, script)
}

// await repeats a script until it succeeds.
func (m *machine) await(script, want string) string {
	m.t.Helper()
	return m.succeeds("until "+script+"; do sleep 0.2; done", want)
}

// idleDriver is a CSI driver without volumes.
type idleDriver struct {
	spec.UnimplementedIdentityServer
	spec.UnimplementedNodeServer
}

func (idleDriver) Probe(context.Context, *spec.ProbeRequest) (*spec.ProbeResponse, error) {
	return &spec.ProbeResponse{}, nil
}

func (idleDriver) GetPluginInfo(context.Context, *spec.GetPluginInfoRequest) (*spec.GetPluginInfoResponse, error) {
	return &spec.GetPluginInfoResponse{Name: "disks.example.com"}, nil
}

func (idleDriver) NodeGetInfo(context.Context, *spec.NodeGetInfoRequest) (*spec.NodeGetInfoResponse, error) {
	return &spec.NodeGetInfoResponse{NodeId: "one"}, nil
}

func (idleDriver) NodeGetCapabilities(
	context.Context, *spec.NodeGetCapabilitiesRequest,
) (*spec.NodeGetCapabilitiesResponse, error) {
	return &spec.NodeGetCapabilitiesResponse{}, nil
}

func serveIdleDriver(t *testing.T) (socket string) {
	dir := must(os.MkdirTemp("", "csi")) // a socket's path must be short
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket = filepath.Join(dir, "socket")

	server := grpc.NewServer()
	spec.RegisterIdentityServer(server, idleDriver{})
	spec.RegisterNodeServer(server, idleDriver{})

	go server.Serve(must(net.Listen("unix", socket)))
	t.Cleanup(server.Stop)

	return socket
}

func TestSettingsTakeEffect(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootProgram(t, "orchestrator", `
network: {mtu: 1400, nodeBits: 6, externalIPs: [192.0.2.0/28], wireguard: {enabled: true, port: 51000}}
logs: {fileSize: 4Ki, files: 3, dir: /var/lib/other-logs}
resources: {cpu: 1500m, example.com/gpu: 2}
api: {limits: {anonymousRate: 1}}
csi: {drivers: [{socket: `+serveIdleDriver(t)+`}]}`, "a", "b")
	server, worker := machines[0], machines[1]
	server.start("orchestrator up")
	worker.join(server, "worker")
	server.pushBusybox()

	token := server.succeeds("orchestrator token login", "")
	server.postJSON(token, "pods", webPod("b", "for i in 1 2 3 4 5 6; do busybox seq 1500; busybox usleep 9000; done;", ""))
	server.postJSON(token, "services", `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec":
		{"selector": {"app": "web"}, "ports": [{"port": 8080}], "externalIPs": ["192.0.2.1", "192.0.2.99"]}}`)

	// WireGuard takes 80 bytes of the MTU. Of the two external addresses, only the first is in the range.
	server.await("curl -fsm2 http://192.0.2.1:8080", "1320")
	server.fails("curl -fsm1 http://192.0.2.99:8080", "")
	server.succeeds("grep 0000F40A /proc/net/route", "cpnode-tun")
	server.succeeds("cat /proc/net/udp /proc/net/udp6", fmt.Sprintf(":%X ", 51000))

	node := server.await(curlAPI(token, "/api/v1/nodes/b")+" | grep disks.example.com", "")
	for _, want := range []string{`"cpu":"1500m"`, `"example.com/gpu":"2"`, `"memory":`, `/26"`} {
		if !strings.Contains(node, want) {
			t.Errorf("the node lacks %s: %s", want, node)
		}
	}

	// The pod has written far more than three files. The third is the one that it writes to.
	worker.await("[ $(ls /var/lib/other-logs/pods/*/*/0.log.* | wc -l) = 2 ] && test ! -e /var/log/pods", "")

	server.await("for i in 1 2 3 4 5; do "+curlSecrets("none")+" & done | grep TooManyRequests", "")

	worker.stop()
	worker.succeeds(`sed 's/^logs:.*/pressure: {disk: 1Pi}/' "$ORCHESTRATOR_CONFIG" >full.yaml`, "")
	worker.start("orchestrator up -config full.yaml")
	server.await("orchestrator status | grep DiskPressure", "")
}

func TestLearnerHasNoVote(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "a", "b")
	first, second := machines[0], machines[1]
	first.start("orchestrator up")

	second.succeeds("echo 'learner: true' >learner.yaml", "")
	second.Env = append(second.Env, "ORCHESTRATOR_CONFIG=learner.yaml")
	second.join(first, "server")
	first.succeeds("orchestrator status", "Voting servers: 1.")
}

func TestRunbookChangeASetting(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "m1")[0]
	m.start("orchestrator up")
	openRunbook(t, "configuration.md", "Change a setting", m).follow()
}
