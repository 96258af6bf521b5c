package scenarios

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// askService runs a script as a process on a node with a service my-web, whose pod answers with its name. That is POD
// in want.
func askService(t *testing.T, configure func(*cluster.Config), script, want string) {
	need.Programs(t, "bash")

	run := func(ctx context.Context, r cluster.Running) error {
		if len(r.Command) == 0 {
			return servePodName(ctx, r)
		}
		return cluster.Processes{}.Run(ctx, r)
	}

	for _, mode := range []state.NetworkMode{cluster.Loopback, cluster.SharedAddress} {
		t.Run(string(mode), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			cfg := cluster.Config{
				Name:       "n1",
				Dir:        t.TempDir(),
				Listen:     "127.0.0.1:0",
				Run:        run,
				Failover:   time.Minute,
				PodNetwork: cluster.PodNetwork{Mode: mode},
				Tune:       func(p *cluster.Parts) { p.Pressure = nil },
			}

			configure(&cfg)
			n := must(cluster.Open(cfg))(t)
			defer n.Close()

			check(t, n.WaitReady(ctx))
			must(n.Services.Put(ctx, "a/my-web", webService()))(t)
			must(n.Services.Put(ctx, "b/other", webService()))(t)
			must(n.Sets.Put(ctx, "a/web", webSet(1, "1")))(t)
			must(n.Sets.Wait(ctx, "a/web"))(t)
			check(t, n.WaitRevision(ctx, n.Store.Revision()))
			must(n.Sets.Put(ctx, "a/ask", workload.Set{
				Kind: workload.Job,
				Pod:  workload.Pod{Command: []string{"bash", "-c", script}},
			}))(t)
			must(n.Sets.Wait(ctx, "a/ask"))(t)
			log := must(n.Logs(ctx, must(n.Sets.Pods(ctx, "a/ask"))(t)[0].Key(), cluster.LogOptions{}))(t)
			defer log.Close()

			want := strings.ReplaceAll(want, "POD", must(n.Sets.Pods(ctx, "a/web"))(t)[0].Name)
			if got := string(must(io.ReadAll(log))(t)); got != want {
				t.Errorf("%q, want %q", got, want)
			}
		})
	}
}

func TestProcessFindsAServiceByItsVariables(t *testing.T) {
	scale.Gate(t)

	askService(t, func(*cluster.Config) {},
		`cat </dev/tcp/$MY_WEB_SERVICE_HOST/$(MY_WEB_SERVICE_PORT_HTTP); echo " $MY_WEB_SERVICE_PORT$OTHER_SERVICE_HOST"`, "POD 8080\n")
}

func TestProcessFindsAServiceByDNS(t *testing.T) {
	scale.Gate(t)

	nstest.WithOwnMounts(t, func() { // where it may mount, it is root
		outside := must(dns.NewZone(dns.ZoneConfig{Origin: "corp.test."}))(t)
		check(t, outside.Set("api", dns.Record{Type: "A", Data: "192.0.2.7"}))
		upstream := must(dns.Open(dns.Config{Routes: map[string]dns.Source{"corp.test.": outside}}))(t)
		defer upstream.Close()

		askService(t, func(cfg *cluster.Config) {
			cfg.PodNetwork.DNS = true
			cfg.Tune = func(p *cluster.Parts) {
				p.Pressure, p.Forward.ResolvConf, p.Forward.Upstreams = nil, "", upstream.Addrs()
			}
		},
			`cat </dev/tcp/my-web/8080; cat </dev/tcp/my-web.a.svc.cluster.local/8080; echo; echo $(getent hosts api.corp.test)`,
			"PODPOD\n192.0.2.7 api.corp.test\n")
	})
}

func TestDNSForPodsSaysWhatItNeeds(t *testing.T) {
	taken := must(net.ListenPacket("udp", "127.0.0.1:0"))(t)
	defer taken.Close()
	_, err := cluster.Open(cluster.Config{
		Name: "n1", Dir: t.TempDir(), PodNetwork: cluster.PodNetwork{DNS: true},
		Tune: func(p *cluster.Parts) { p.Forward, p.DNS.Listen = nil, []string{taken.LocalAddr().String()} },
	})
	if err == nil || !strings.Contains(err.Error(), "PodNetwork.DNS needs") {
		t.Fatal(err)
	}
}
