package scenarios

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

func runWrappedProcess(ctx context.Context, r cluster.Running) error {
	return cluster.Processes{}.Run(ctx, r)
}

func loopbackConfig(t *testing.T, run func(context.Context, cluster.Running) error) cluster.Config {
	tune := func(p *cluster.Parts) { p.Pressure = nil }
	return cluster.Config{Name: "n1", Dir: filepath.Join(t.TempDir(), "n1"), Run: run, Tune: tune}
}

func untilHang(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func openReadyNode(t *testing.T, cfg cluster.Config) *cluster.Node {
	t.Helper()
	n := must(cluster.Open(cfg))(t)
	t.Cleanup(func() { n.Close() })
	check(t, n.WaitReady(untilHang(t)))
	return n
}

func expectAsksForCredentials(t *testing.T, err error) {
	t.Helper()
	fault, _ := errors.AsType[*clusterparts.FieldError](err)
	if fault == nil || fault.Path != "Token" || !strings.Contains(fault.Reason, "upgrades with Insecure first") {
		t.Errorf("the error is %v; want one that names Token and Insecure", err)
	}
}

func expectOpenAsksForCredentials(t *testing.T, cfg cluster.Config) {
	t.Helper()
	n, err := cluster.Open(cfg)
	if err == nil {
		n.Close()
	}
	expectAsksForCredentials(t, err)
}

// foreignNetwork hides that its host is in memory, and takes localhost for the host's address.
type foreignNetwork struct {
	clusterparts.Network
	addr string
}

func (n foreignNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return n.Network.Listen(ctx, network, strings.Replace(address, "localhost", n.addr, 1))
}

func TestAnExposedPortNeedsCredentials(t *testing.T) {
	network := memnet.New(memnet.Config{})
	defer network.Close()
	host := network.Host("n1")

	for _, listen := range []string{":7000", host.Addr().String() + ":7000", "localhost:7000"} {
		cfg := loopbackConfig(t, nil)
		cfg.Listen, cfg.Network = listen, foreignNetwork{host, host.Addr().String()}
		expectOpenAsksForCredentials(t, cfg)
		if _, err := os.Stat(cfg.Dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: Open has touched Dir: %v", listen, err)
		}

		cfg.Insecure = true
		cfg.Tune = func(p *cluster.Parts) { p.Endpoints, p.Pressure = nil, nil }
		check(t, must(cluster.Open(cfg))(t).Close())
	}
}

func TestALoneNewNodeThatRunsProcessesMakesItsOwnCredentials(t *testing.T) {
	scale.Gate(t)

	for _, run := range []func(context.Context, cluster.Running) error{cluster.Processes{}.Run, runWrappedProcess} {
		ctx, cfg := untilHang(t), loopbackConfig(t, run)

		// The first start ends after the store was made.
		failing := cfg
		failing.Tune = func(p *cluster.Parts) { p.DNS.MaxUDP = 1 }
		if _, err := cluster.Open(failing); err == nil {
			t.Fatal("the first start has not failed")
		}

		n := openReadyNode(t, cfg)
		job := workload.Pod{Command: []string{"true"}, Restart: workload.Never}
		token := must(n.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: cluster.ClientRole, Name: "c"}))(t)
		servers := client.Config{Servers: []string{n.Addr().String()}}

		admitted := must(remote.OpenWithToken(ctx, servers, token))(t)
		defer admitted.Close()
		must(admitted.Pods.Put(ctx, "default/own", job))(t)
		if p, err := admitted.Pods.Wait(ctx, "default/own"); p.Status.Phase != workload.Succeeded {
			check(t, err) // the job may be seen while it runs, or only once it has ended
		}

		stranger := must(remote.Open(servers))(t)
		defer stranger.Close()
		briefly, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := stranger.Pods.Put(briefly, "default/foreign", job); err == nil {
			t.Error("a client without credentials has put a pod")
		}

		joiner := loopbackConfig(t, cluster.Processes{}.Run)
		joiner.Name, joiner.Join = "n2", servers.Servers
		expectOpenAsksForCredentials(t, joiner)

		joiner.Run = nil
		idle := must(cluster.Open(joiner))(t)
		defer idle.Close()
		if err := idle.WaitReady(briefly); err == nil || !strings.Contains(err.Error(), "set Config.Token") {
			t.Errorf("a node without a token waits with %v", err)
		}
	}
}

func TestAPlainDirectoryRunsProcessesOnlyWithInsecure(t *testing.T) {
	scale.Gate(t)

	ctx, cfg := untilHang(t), loopbackConfig(t, cluster.Processes{}.Run)
	starts := filepath.Join(t.TempDir(), "starts")
	script := "echo >>" + starts + "; while test -e " + starts + "; do sleep 0.05; done"

	insecure := cfg
	insecure.Insecure = true
	n := openReadyNode(t, insecure)
	must(n.Pods.Put(ctx, "default/p", workload.Pod{Command: []string{"sh", "-c", script}, Restart: workload.Never}))(t)
	awaitReadyPod := func() {
		for n.Stats().ReadyPods == 0 {
			if !retry.Sleep(ctx, 10*time.Millisecond) {
				t.Fatal("the pod is not ready")
			}
		}
	}
	awaitReadyPod()
	check(t, n.Close())

	expectOpenAsksForCredentials(t, cfg)

	cfg.Run = runWrappedProcess
	n = must(cluster.Open(cfg))(t)
	defer n.Close()
	select {
	case <-n.Done():
		expectAsksForCredentials(t, n.Err())
	case <-ctx.Done():
		t.Fatal("the node runs on")
	}

	n = openReadyNode(t, insecure)
	awaitReadyPod()
	if text := must(os.ReadFile(starts))(t); len(text) != 1 {
		t.Errorf("the process has started %d times", len(text))
	}

	check(t, os.Remove(starts))
	must(n.Pods.Wait(ctx, "default/p"))(t)
}

func TestTuneCannotOpenTheStoreOfANodeWithProcesses(t *testing.T) {
	cfg := loopbackConfig(t, cluster.Processes{}.Run)
	cfg.Tune = func(p *cluster.Parts) { p.Store.TLS = nil }

	_, err := cluster.Open(cfg)
	if fault, _ := errors.AsType[*clusterparts.FieldError](err); fault == nil || fault.Path != "Tune" {
		t.Error(err)
	}
}

func TestGoroutinesOnLoopbackNeedNoCredentials(t *testing.T) {
	scale.Gate(t)

	first := openReadyNode(t, loopbackConfig(t, cluster.Goroutines{"": waitForStop}.Run))
	second := loopbackConfig(t, waitForStop)
	second.Name, second.Join = "n2", []string{first.Addr().String()}
	openReadyNode(t, second)
}

func TestAWebPageCannotReadTheDashboard(t *testing.T) {
	onOneNode(t, cluster.Config{Hosts: []string{"proxy.example"}}, func(s *simulation, n *cluster.Node) {
		stats := nodestats.NewHandler(nodestats.Config{Summary: n.Summary, Hosts: n.Config().Hosts})
		for path, handler := range map[string]http.Handler{"/state.json": n.Handler(), "/metrics/probes": stats} {
			for _, c := range []struct {
				local, host string
				want        int
			}{
				{"127.0.0.1", "page.example", http.StatusForbidden},
				{"127.0.0.1", "localhost", http.StatusOK},
				{"127.0.0.1", "proxy.example", http.StatusOK},
				{"192.0.2.1", "n1.example", http.StatusOK},
			} {
				ctx := context.WithValue(s.ctx, http.LocalAddrContextKey, &net.TCPAddr{IP: net.ParseIP(c.local)})
				response := httptest.NewRecorder()
				handler.ServeHTTP(response, httptest.NewRequestWithContext(ctx, "GET", "http://"+c.host+path, nil))
				if response.Code != c.want {
					t.Errorf("%s%s at %s: status %d; want %d", c.host, path, c.local, response.Code, c.want)
				}
			}
		}
	})
}
