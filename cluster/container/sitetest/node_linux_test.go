package sitetest

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	packagesEnv  = "CLUSTERPARTS_DEBIAN_PACKAGES"
	nodeArg      = "node"
	balancedAddr = "192.168.0.240"
)

var (
	machineAddrs = []string{"192.168.0.1", "192.168.0.2", "192.168.0.3"}
	pusher       = registry.User{Name: "ci", Password: "secret"}
)

// The test binary is also the nodes' program.
func TestMain(m *testing.M) {
	if os.Getenv(packagesEnv) != "" {
		container.Main()
	}
	if len(os.Args) != 5 || os.Args[1] != nodeArg {
		os.Exit(m.Run())
	}
	if err := runNode(os.Args[2], os.Args[3], os.Args[4]); err != nil {
		log.Fatal(err)
	}
}

// runNode has all addons, and the defaults otherwise. It opens the registry's port when the node is ready.
func runNode(name, addr, dir string) error {
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	logger := slog.New(slog.NewTextHandler(os.Stderr, nil)).With("on", name)
	rt := must(container.Open(container.Config{Dir: dir + "/containers", Logger: logger}))
	images := must(registry.Open(registry.Config{
		Dir:    dir + "/registry",
		Images: rt.Images(),
		Users:  []registry.User{pusher},
		Logger: logger,
	}))

	n := must(cluster.Open(cluster.Config{
		Name:            name,
		Dir:             dir + "/node",
		Listen:          addr + ":7000",
		Join:            storeAddrs(),
		BootstrapExpect: len(machineAddrs),
		Logger:          logger,
		TLS:             must(raftstore.LoadTLS(dir+"/node.crt", dir+"/node.key", dir+"/../trust/ca.crt", logger)),
		PodNetwork:      cluster.PodNetwork{Mode: cluster.Namespaces},
		// Missing: the site has no way out.
		Tune: func(p *cluster.Parts) { p.Forward.ResolvConf = dir + "/resolv.conf" },
		Addons: []cluster.Addon{
			rt.Addon(), images.Addon(), ingress.Addon(ingress.Config{Service: "default/gateways"}),
			loadbalancer.Addon(loadbalancer.Config{Pool: []netip.Prefix{netip.MustParsePrefix(balancedAddr + "/32")}}),
		},
	}))
	if n.WaitReady(stopping) == nil {
		go func() { log.Fatal(http.ListenAndServeTLS(":5000", dir+"/node.crt", dir+"/node.key", images)) }()
	}

	select {
	case <-n.Done():
		return n.Err()
	case <-stopping.Done():
		return errors.Join(n.Shutdown(context.Background()), rt.Close())
	}
}

func storeAddrs() (addrs []string) {
	for _, addr := range machineAddrs {
		addrs = append(addrs, addr+":7000")
	}
	return addrs
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
