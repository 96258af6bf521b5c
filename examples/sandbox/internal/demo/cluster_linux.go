package demo

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/imagefile"
)

const apiHost = "api.example.com"

// A waiver lets the demo run on kernels before 6.3. A node that can make user namespaces still does.
const commonSettings = `
network: {resolvers: [` + allowedAddr + `]}
waive: [hostUsers]
`

// The private networks are not closed here, or they would hide a gap in the rules for the cluster's own addresses.
const serverSettings = commonSettings + `
taints: ["server:NoSchedule"]
custom:
  listen: 0.0.0.0:8443
  certificate: api.crt
  key: api.key
  domain: sandbox.example.net
  closed: [` + closedAddr + `/32]
`

func (s *story) formCluster(ctx context.Context) (err error) {
	if err := s.internet.open(ctx, s.Site.Outside); err != nil {
		return fmt.Errorf("simulating the Internet: %w", err)
	}

	s.Desk, err = s.Boot("server")
	if err != nil {
		return err
	}
	if err := s.configureServer(); err != nil {
		return fmt.Errorf("configuring the server: %w", err)
	}

	fmt.Fprintln(s.Out, "server# sandbox up")
	if _, _, err := s.Desk.StartNode(ctx, "sandbox up"); err != nil {
		return err
	}

	for _, name := range []string{"worker1", "worker2"} {
		m, err := s.Boot(name)
		if err != nil {
			return err
		}

		fmt.Fprintf(s.Out, "%s# SANDBOX_TOKEN=<a worker's token> sandbox join %s\n", name, s.Desk.Addr)
		s.workers[name], err = m.Join(ctx, s.Desk, "worker")
		if err != nil {
			return err
		}
	}

	return nil
}

// configureServer gives the server its settings and a certificate, which the client trusts.
func (s *story) configureServer() error {
	authority, err := certs.NewAuthority("demo", time.Hour)
	if err != nil {
		return err
	}

	cert, key, err := authority.Issue(apiHost, time.Hour)
	if err != nil {
		return err
	}

	for name, data := range map[string][]byte{"api.crt": cert, "api.key": key, "sandbox.yaml": []byte(serverSettings)} {
		if err := os.WriteFile(filepath.Join(s.Desk.Home, name), data, 0o600); err != nil {
			return err
		}
	}
	s.Desk.Env = append(s.Desk.Env, "SANDBOX_CONFIG=sandbox.yaml")

	s.client.Transport = &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: authority.Pool()},
		ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			_, port, _ := strings.Cut(address, ":")
			return s.Site.Outside.DialContext(ctx, network, net.JoinHostPort(s.Desk.Addr.String(), port))
		},
	}

	return nil
}

// pushImage makes an image of this machine's busybox.
func (s *story) pushImage(ctx context.Context) error {
	tools, err := exec.CommandContext(ctx, "busybox", "--list").Output()
	if err != nil {
		return fmt.Errorf("listing the tools of busybox: %w", err)
	}

	files := imagefile.Layer{"tmp/": {Mode: 0o1777}}
	for tool := range strings.FieldsSeq(string(tools)) {
		files["bin/"+tool] = imagefile.File{Link: "busybox"}
	}
	if err := files.AddProgram("bin/busybox", "busybox"); err != nil {
		return err
	}

	archive, err := imagefile.Image{Env: []string{"PATH=/bin"}, Layers: []imagefile.Layer{files}}.Archive()
	if err != nil {
		return err
	}

	return s.Enter(ctx, archive, "sandbox image push - shell:1")
}

func (s *story) openForBusiness(ctx context.Context) error {
	s.check(s.pushImage(ctx))
	s.operate(ctx, "sandbox pool set shell registry.cluster.local/shell:1 -cpu 250 -memory 64 -disk 16 -pids 64 "+
		`-start "exec /bin/sleep 1d"`)
	s.alice = s.addUser(ctx, "alice")
	s.bob = s.addUser(ctx, "bob")
	s.operate(ctx, "sandbox key list")

	s.awaitFullPool(ctx)
	s.operate(ctx, "sandbox pool list")
	return s.err
}

func (s *story) addUser(ctx context.Context, name string) user {
	command := "sandbox key create " + name + " -sandboxes 2"
	fmt.Fprintln(s.Out, "server#", command)
	return user{story: s, name: name, key: s.onMachine(ctx, "server", command)}
}

func (s *story) awaitFullPool(ctx context.Context) {
	s.eventually(ctx, func() { s.expectText(s.alice.call(ctx, "GET pools", ""), `"ready":2`) })
}
