package cluster

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// WorkerConfig has the settings that apply only to a worker. The zero value works.
type WorkerConfig struct {
	// Namespaces names up to 512 namespaces whose services the worker always has; "*" stands for all namespaces.
	// Default: the namespaces of the worker's pods, and the namespaces in which a name has been looked up or dialled.
	// The worker serves the virtual IPs and node ports of these services only.
	Namespaces []string
	// KeepSecrets writes the Secrets of the worker's pods to Config.Dir, without encryption. Default: after a restart
	// without a server, the pods that need a Secret wait.
	KeepSecrets bool
	// CheckNetwork is called by Open until the worker has first had its share, with the PodNetwork as the worker has
	// completed it from its servers' settings. An error fails Open before the machine's network is changed. If no
	// server has answered during Open, CheckNetwork is called again when a server has other settings, and an error
	// then stops the worker. [CheckRoutes] is such a function. Default: no check.
	CheckNetwork func(PodNetwork) error
	// InheritMasquerade takes PodNetwork.Masquerade from the servers, although the worker's Config has a Mode. The
	// worker's own value counts until a server has told its settings. Default: such a worker keeps its own value.
	InheritMasquerade bool
	// InheritExternalIPs takes the ranges of Parts.Proxy.External from the servers, unless the worker has ranges of its
	// own. Default: the worker serves external IPs only in its own ranges.
	InheritExternalIPs bool
	// Tunnel is an addon with a [Tunnel] and without RunImage, such as cluster/wireguard. The worker opens the addon
	// only while its servers have a Tunnel from an addon of the same name, and Config has neither an addon of that name
	// nor VXLAN. Default: the worker opens only Config.Addons.
	Tunnel Addon
}

// WorkerRules say what a server allows its workers to do. Give all servers the same rules. The zero value works.
type WorkerRules struct {
	// Permissions returns the prefixes of the keys that a worker may read, and the prefixes that the worker may also
	// write, through Node.KV and the tables. Permissions gets the operator's part of the worker's row, and is called
	// concurrently, once for each request. A worker that may write sets or pods can obtain all Secrets. Default: a
	// worker reads single keys of its share, and writes nothing.
	Permissions func(NodeInfo) (read, write []string)
	// ProtectedLabels are prefixes of the labels that a worker cannot give itself, such as "example.com/". Labels in
	// the domains kubernetes.io, k8s.io and clusterparts.github.io are always protected, except the labels that a
	// kubelet may set.
	ProtectedLabels []string
	// ConnectRate is the most connections of workers that the server accepts per second: 1 to 1,000,000. Default 500.
	ConnectRate int
}

// WorkerStats describes a worker's connection to its server.
type WorkerStats struct {
	Server        string // the connected server; "" while there is none
	Rows          int    // rows in the worker's share
	Connects      uint64
	ReceivedBytes uint64 // bytes of updates of the share
}

func workerDir(nodeDir string) string { return filepath.Join(nodeDir, "worker") }

// isWorker goes by the token, and with neither that nor TLS by the directory. That of a server stays a server's,
// whatever the token.
func (c *Config) isWorker() bool {
	if token, err := trust.ParseToken(c.Token); err == nil {
		return token.Role == trust.Worker && !credentials.Exist(credentialsDir(c.Dir))
	}
	return c.TLS == nil && credentials.IsWorker(workerDir(c.Dir)) && !credentials.Exist(credentialsDir(c.Dir))
}

// defaultListen only chooses a worker's address and the default of PodNetwork.Mode.
func (c *Config) defaultListen(isWorker bool) string {
	if isWorker && slices.ContainsFunc(c.Join, func(addr string) bool { return !isLoopback(addr) }) {
		return "0.0.0.0:0"
	}
	return "127.0.0.1:0"
}

func isLoopback(hostPort string) bool {
	host, _, _ := net.SplitHostPort(hostPort)
	addr, _ := netip.ParseAddr(host)
	return host == "localhost" || addr.IsLoopback()
}

func (c *Config) validateWorker(errs *validation.FieldErrors) {
	if len(c.Join) == 0 {
		errs.Add("Join", "is required for a worker")
	} else if c.BootstrapExpect != 0 {
		errs.Add("BootstrapExpect", "must be 0 for a worker")
	}
	if _, err := os.Stat(filepath.Join(c.Dir, "store")); err == nil && !credentials.IsWorker(workerDir(c.Dir)) {
		errs.Add("Token",
			"is for a worker, and this node has a server's store: that server has to leave or be demoted; "+
				`if it is in no cluster, remove the subdirectory "store"`)
	}
}

func (p *Parts) validateWorkers(errs *validation.FieldErrors) {
	if rate := p.Workers.ConnectRate; rate < 0 || rate > 1_000_000 {
		errs.Addf("Workers.ConnectRate", "is %d; must be 1 to 1,000,000", rate)
	}

	if n := len(p.Worker.Namespaces); n > feed.MaxNamespaces-uplink.MaxFetched {
		errs.Addf("Worker.Namespaces", "has %d; must have at most %d", n, feed.MaxNamespaces-uplink.MaxFetched)
		return
	}

	for i, name := range p.Worker.Namespaces {
		if name != feed.AllNamespaces {
			errs.Check(fmt.Sprintf("Worker.Namespaces[%d]", i), manifest.DNSLabel(name))
		}
	}
}
