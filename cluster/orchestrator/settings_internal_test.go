package orchestrator

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler/loop"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// ListSettings returns the names of all settings that are no sections, with "[]" for the index of a list or a map.
func ListSettings() []string {
	byField := map[string]namedSetting{}
	collectSettings(byField, reflect.TypeFor[settings](), "", []string{"cluster.Config"})

	names := map[string]bool{}
	for _, setting := range byField {
		if !setting.isSection && setting.name != "custom" {
			names[setting.name] = true
		}
	}

	return slices.Sorted(maps.Keys(names))
}

func prepareWith(t *testing.T, text string, log *bytes.Buffer) (*program, *Setup) {
	t.Helper()
	p, err := newProgram(Options{Name: "tool"})
	if err != nil {
		t.Fatal(err)
	}

	s, err := decodeSettings([]byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	s.setDefaults()
	s.Dir = t.TempDir()

	setup, err := p.prepareSetup(s, nil, log)
	if err != nil {
		t.Fatal(err)
	}

	return p, setup
}

func TestSettingsReachTheParts(t *testing.T) {
	_, setup := prepareWith(t, `
network: {masquerade: false, resolvers: [192.0.2.53], vxlan: Always, vxlanPort: 8472}
api: {cutOffGrace: 2m, issuer: {url: 'https://id.example.com', keysURL: 'https://keys.example.com'}}
pressure: {memory: 1Gi, reserve: 0}
workers: {keepSecrets: true, protectedLabels: [example.com/], connectRate: 7}`, new(bytes.Buffer))

	parts := cluster.Parts{
		Store:       &raftstore.Config{},
		Scheduler:   &loop.Config{},
		Proxy:       &proxy.Config{},
		Forward:     &dns.ForwardConfig{ResolvConf: "/etc/resolv.conf"},
		Pressure:    &cluster.PressureConfig{},
		LogFileSize: 10 << 20,
		LogFiles:    5,
	}
	setup.Cluster.Tune(&parts)

	network := setup.Cluster.PodNetwork
	for name, holds := range map[string]bool{
		"api.cutOffGrace":         setup.API.CutOffGrace.Minutes() == 2,
		"api.issuer.url":          setup.API.Issuer.URL == "https://id.example.com",
		"api.issuer.keysURL":      setup.API.Issuer.KeysURL == "https://keys.example.com",
		"network.masquerade":      !network.Masquerade,
		"network.vxlanPort":       network.VXLAN.Port == 8472,
		"network.resolvers":       slices.Equal(parts.Forward.Upstreams, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53")}),
		"only those resolvers":    parts.Forward.ResolvConf == "",
		"pressure.memory":         parts.Pressure.Memory == 1<<30,
		"pressure.reserve":        parts.Pressure.Reserve < 0,
		"workers.keepSecrets":     parts.Worker.KeepSecrets,
		"workers.protectedLabels": slices.Equal(parts.Workers.ProtectedLabels, []string{"example.com/"}),
		"workers.connectRate":     parts.Workers.ConnectRate == 7,
		"the advice to recover":   strings.Contains(parts.Store.RecoverySteps, `"tool recover"`),
		"the defaults of logs":    parts.LogFileSize == 10<<20 && parts.LogFiles == 5,
	} {
		if !holds {
			t.Errorf("%s: no effect", name)
		}
	}
}

func TestErrorsNameSettings(t *testing.T) {
	p, _ := prepareWith(t, "", new(bytes.Buffer))
	for _, c := range []struct{ object, path, want string }{
		{"cluster.Config", "PodNetwork.MTU", "network.mtu"},
		{"cluster.Config", "PodNetwork", "network"},
		{"cluster.Config", "Taints[2].Key", "taints[2]"},
		{"cluster.Parts", "Worker.Namespaces[1]", "network.namespaces[1]"},
		{"apiserver.Config", "Issuer.KeysURL", "api.issuer.keysURL"},
		{"registry.Config", "Dir", "dir"},
		{"raftstore.Config", "Learner", "learner"},
		{"csi.Config", "Drivers[3].Socket", "csi.drivers[3].socket"},
		{"container.Config", "RuntimeClasses[a.b]", "containers.runtimeClasses[a.b]"},

		// Only a program's own code sets these.
		{"cluster.Config", "PodNetwork.NetNS", "cluster.Config: PodNetwork.NetNS"},
		{"cluster.Config", "Controllers[0]", "cluster.Config: Controllers[0]"},
		{"Service default/web", "Name", "Service default/web: Name"},
	} {
		fault := &clusterparts.FieldError{Object: c.object, Path: c.path, Reason: "is bad"}
		typed := fmt.Errorf("opening: %w", errors.Join(fault))

		for _, err := range []error{typed, errors.New(typed.Error())} {
			if got := p.rewordError(err); got != "opening: "+c.want+": is bad" {
				t.Errorf("%q becomes %q", err, got)
			}
		}
	}
}

func TestProseNamesSettingsAndCommands(t *testing.T) {
	p, _ := prepareWith(t, "", new(bytes.Buffer))
	for _, c := range []struct{ text, want string }{
		{
			"cluster.Config: PodNetwork: has the mode Namespaces and 6 node bits",
			"network: has the mode Namespaces and 6 node bits",
		},
		{"start the others, or forget them", "start the others, or forget them"},
		{"listening on apiserver.Config.Listen", "listening on api.listen"},
		{"ingress.Config.HTTP and ingress.Config.HTTPS", "gateway.http and gateway.https"},
		{"a worker runs no gateway without ingress.Config.Workers", "a worker runs no gateway without gateway.workers"},
		{"loadbalancer.Config.Workers of s1", "gateway.loadBalancerWorkers of s1"},
	} {
		if got := p.reword(c.text); got != c.want {
			t.Errorf("%q becomes %q", c.text, got)
		}
	}
}

func TestLogNamesSettingsAndCommands(t *testing.T) {
	var log bytes.Buffer
	_, setup := prepareWith(t, "", &log)

	setup.Cluster.Logger.With("why", "see Config.DockerConfig").
		Warn("set Config.Advertise", "error", errors.New("check cluster.Config.Dir"), "pods", 3)

	const want = `msg="set advertise" why="see containers.dockerConfig" error="check dir" pods=3`
	if !strings.Contains(log.String(), want) {
		t.Errorf("the log has %s", &log)
	}
}
