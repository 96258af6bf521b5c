package sitetest

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// patience is for each wait. Only a hang should need it.
const patience = 3 * time.Minute

// site is three machines and the world on one switch. The test acts from the world, as a client.
type site struct {
	*testing.T
	*remote.Client
	dir       string
	authority *certs.Authority
	lan       *box.Switch
	world     *netns.NS
	machines  []*machine
	log       *os.File // of all nodes
}

type machine struct {
	name, addr, dir string
	box             *box.Machine
	node            *box.Process
}

func newSite(t *testing.T) *site {
	if os.Getenv(packagesEnv) == "" {
		t.Skip("it takes minutes; set " + packagesEnv + ", as doc.go says")
	}

	s := &site{T: t, dir: t.TempDir(), authority: must(certs.NewAuthority("site", time.Hour))}
	s.log = must(os.OpenFile(s.dir+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600))
	s.lan = must(box.NewSwitch())
	s.world = must(s.lan.Plug("world", netip.MustParsePrefix("192.168.0.99/24")))

	trusted, _, err := s.authority.PEM()
	s.must(err)
	s.writeFile(s.dir+"/trust/ca.crt", trusted)
	s.Client = must(remote.Open(client.Config{Servers: storeAddrs(), Network: s.world, TLS: &tls.Config{
		RootCAs: s.authority.Pool(), Certificates: []tls.Certificate{must(tls.X509KeyPair(s.issue("operator")))},
	}}))
	t.Cleanup(s.dismantle)

	for i, addr := range machineAddrs {
		m := &machine{name: fmt.Sprint("n", i+1), addr: addr}
		m.dir = filepath.Join(s.dir, m.name)
		cert, key := s.issue(m.name, addr)
		s.writeFile(m.dir+"/node.crt", cert)
		s.writeFile(m.dir+"/node.key", key)
		s.machines = append(s.machines, m)
	}

	s.boot(s.machines...)
	return s
}

func (s *site) dismantle() {
	if s.Failed() {
		s.describePods()
		s.Logf("the nodes' log:\n%s", must(os.ReadFile(s.log.Name())))
	}
	s.Client.Close()
	s.must(s.lan.Close())
	s.must(s.log.Close())
}

func (s *site) describePods() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()

	for row, err := range s.Pods.All(ctx) {
		if err != nil {
			return
		}

		s.Logf("%s: %+v, exit %+v", row.Key, row.Value.Status, row.Value.Status.Exit)
		for _, c := range row.Value.AllContainers() {
			if log, err := s.Logs(ctx, row.Key, state.LogOptions{Container: c.Name, Tail: 10}); err == nil {
				text, _ := io.ReadAll(log)
				log.Close()
				s.Logf("%s:\n%s", c.Name, text)
			}
		}
	}
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) issue(name string, hosts ...string) (cert, key []byte) {
	cert, key, err := s.authority.Issue(name, time.Hour, hosts...)
	s.must(err)
	return cert, key
}

func (s *site) writeFile(path string, data []byte) {
	s.must(errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o600)))
}

// boot returns when the nodes are ready. Of an earlier boot, only the disk is left.
func (s *site) boot(machines ...*machine) {
	for _, m := range machines {
		m.box = must(s.lan.Boot(m.name, netip.MustParsePrefix(m.addr+"/24")))

		// As on a real machine, the hardware address survives a reboot.
		hardwareAddr := fmt.Sprintf("02:00:00:00:00:%02x", m.box.Addr.As4()[3])
		must(m.box.Run("ip", "link", "set", box.Interface, "address", hardwareAddr))

		s.startNode(m)
	}
	for _, m := range machines {
		s.awaitNode(m)
	}
}

func (s *site) startNode(m *machine) {
	cmd := exec.Command(must(os.Executable()), nodeArg, m.name, m.addr, m.dir)
	cmd.Stderr = s.log
	m.node = must(m.box.Start(cmd))
}

func (s *site) awaitNode(m *machine) {
	s.eventually(m.name+" is ready and serves", func(ctx context.Context) error {
		for _, port := range []string{":5000", ":80"} {
			c, err := s.world.DialContext(ctx, "tcp", m.addr+port)
			if err != nil {
				return err
			}
			c.Close()
		}
		return nil
	})
}

func (s *site) restartNode(m *machine) {
	s.must(errors.Join(m.node.Signal(syscall.SIGTERM), m.node.Wait()))
	s.startNode(m)
	s.awaitNode(m)
}

func (s *site) eventually(what string, holds func(context.Context) error) {
	s.Helper()
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
		err := holds(ctx)
		cancel()
		if err == nil {
			return
		} else if time.Since(began) > patience {
			s.Fatalf("waiting until %s: %v", what, err)
		}
	}
}

// step logs how long a part of the test takes, and marks its beginning in the nodes' log.
func (s *site) step(name string, do func()) {
	s.Helper()
	began := time.Now()
	fmt.Fprintln(s.log, "----", name)
	do()
	s.Logf("%s: %.1f s", name, time.Since(began).Seconds())
}

// apply returns when all sets are rolled out, and all gateways serve.
func (s *site) apply(manifests string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()

	_, applied, err := s.Apply(ctx, []byte(manifests))
	s.must(err)
	for _, o := range applied {
		if len(o.Unread) > 0 {
			s.Fatalf("%s has unread fields: %v", o.Key, o.Unread)
		}
	}

	for _, o := range applied {
		switch o.Kind {
		case "Deployment", "StatefulSet":
			_, err = s.Manifests.Wait(ctx, o.Key)
		case "Ingress":
			_, err = s.WaitServing(ctx, o.Kind, strings.TrimPrefix(o.Key, "Ingress/"))
		}
		s.must(err)
	}
}

func (s *site) pod(name string) workload.Pod {
	return must(s.Pods.Get(s.Context(), "default/"+name)).Value
}

func (s *site) exec(pod string, command ...string) string {
	s.Helper()
	var out strings.Builder
	s.must(s.Exec(s.Context(), "default/"+pod, state.ExecOptions{Command: command, Stdout: &out}))
	return strings.TrimSpace(out.String())
}

// processes returns those of a machine that have one of the names.
func (m *machine) processes(names ...string) (pids []int) {
	for _, pid := range m.box.PIDs() {
		comm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		for _, name := range names {
			if string(comm) == name+"\n" {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}
