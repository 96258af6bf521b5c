package client

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/loglimit"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Config configures a client. Servers is required.
type Config struct {
	// Servers lists the host:port addresses of any nodes of the cluster: their raftstore.Config.Advertise. The client
	// learns the other nodes from these servers, and returns to these servers whenever it looks for a server.
	Servers []string
	// OnlyServers keeps the client from using the addresses that it learns, for example behind a load balancer or a
	// tunnel.
	OnlyServers bool
	// Cluster is the raftstore.Config.Cluster that a server must have. Default: any. Either way the client stays with
	// the first cluster that it has reached.
	Cluster string

	// TLS is required if the nodes use TLS. [raftstore.LoadSecret] and [raftstore.SecretTLS] make the value from the
	// nodes' shared secret, and [raftstore.LoadTLS] from certificates.
	//
	// A value of your own needs RootCAs and a certificate for clients, whose names select the raftstore.Permissions. A
	// node's certificate must have that node's name, or ServerName if ServerName is set; addresses are not checked.
	// [raftstore.LoadTLS] lists the fields that take effect. Default: plain TCP.
	TLS *tls.Config
	// Network is where the client dials. Default: the operating system's network.
	Network clusterparts.Network

	// Timeout is how long a server may be silent, or without a leader, before the client moves to a server that works.
	// Timeout also limits a dial. Keep Timeout below half of the shortest TTL of a lease or lock. 50 ms to 1 min,
	// default 2 s.
	Timeout time.Duration

	// Logger gets a line when the client loses its server or changes it. Default: no logging.
	Logger *slog.Logger
}

// Client is a connection to a cluster. A Client has the methods of [raftstore.Remote]. All methods are safe for
// concurrent use.
type Client struct {
	*raftstore.Remote
	servers *serverPicker
}

// Open returns at once, and connects in the background; calls wait for the connection. The error is joined
// *clusterparts.FieldErrors.
func Open(cfg Config) (*Client, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	servers := startServerPicker(cfg)
	return &Client{Remote: raftstore.NewRemote(servers, cfg.Logger), servers: servers}, nil
}

func (c *Config) setDefaults() error {
	faults := validation.FieldErrors{Object: "client.Config"}
	if len(c.Servers) == 0 {
		faults.Add("Servers", "is required")
	}

	c.Servers = slices.Clone(c.Servers)
	for i, addr := range c.Servers {
		faults.Check(fmt.Sprintf("Servers[%d]", i), rpc.CheckHostPort(addr))
	}

	if len(c.Cluster) > 63 {
		faults.Add("Cluster", "is longer than 63 bytes")
	}

	if t := c.TLS; t != nil && t.GetConfigForClient == nil {
		if t.RootCAs == nil {
			faults.Add("TLS", "has no RootCAs; the system's roots would admit any public certificate")
		}
		if len(t.Certificates) == 0 && t.GetCertificate == nil && t.GetClientCertificate == nil {
			faults.Add("TLS", "has no certificate")
		}
	}

	c.Timeout = cmp.Or(c.Timeout, 2*time.Second)
	if c.Timeout < 50*time.Millisecond || c.Timeout > time.Minute {
		faults.Addf("Timeout", "is %v; must be 50ms to 1m", c.Timeout)
	}
	if c.Network == nil {
		c.Network = clusterparts.SystemNetwork{}
	}

	c.Logger = loglimit.Wrap(cmp.Or(c.Logger, slog.New(slog.DiscardHandler)), slog.LevelWarn)
	return faults.Err()
}

// Close ends all calls with clusterparts.ErrClosed, and returns when the client's connections and goroutines have
// ended. The client's leases and locks are not revoked: they expire, unless they were released before. The error is
// always nil.
func (c *Client) Close() error {
	defer c.servers.stopPicking()
	return c.Remote.Close()
}

// Stats is a snapshot of a client's status and counters.
type Stats struct {
	Server    string        // the name of the node that serves the client; "" if there is none
	Addr      string        // the address of that node
	Ready     bool          // the server had a leader when it was last asked
	RoundTrip time.Duration // to the server, when it was chosen
	Cluster   string        // the cluster's ID; "" before the first contact
	Known     int           // the number of known server addresses
	Moves     uint64        // changes of the server, or of the connection to it
	Shed      uint64        // calls that ended with raftstore.ErrOverloaded
	Relists   uint64        // how often a watch or cache has had Reset, and read its whole range again
}

// Stats returns the client's status and counters. [raftstore.Remote.ServerStats] returns the status and counters of the
// server.
func (c *Client) Stats() Stats {
	stats := c.servers.currentStats()
	stats.Shed, stats.Relists = c.Shed(), c.Relists()
	return stats
}
