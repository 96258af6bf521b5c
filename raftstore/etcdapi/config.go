package etcdapi

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Config configures a server. Store is required.
type Config struct {
	// Store is the node that is served. The server does not close the store, and stops when the store stops.
	Store *raftstore.Store
	// Listen is the TCP address for gRPC and the JSON gateway. Default "127.0.0.1:2379".
	Listen string
	// Listeners are further addresses, each with TLS of its own or none. Default: none.
	Listeners []Listener
	// ClientURLs has, by node name, the URL at which clients reach each node's server. The URLs are used only for the
	// member list, from which some clients learn their endpoints. By default a node is assumed to serve on its store's
	// host, at this server's port, unless that node shares that host with this node.
	ClientURLs map[string]string

	// TLS is the server's configuration, whose certificate clients check against the address that they dial. The result
	// of [raftstore.LoadTLS] fits, and asks clients for a certificate. Default: plain TCP, with which Listen must be
	// a loopback address.
	//
	// Beyond loopback, a client needs a certificate or a login. A certificate counts if ClientAuth verifies it, or if
	// ClientAuth is RequireAnyClientCert and one of the two functions below is set. Other clients are rejected while
	// etcd's authentication is disabled, so enable it with a certificate, or through a listener on loopback.
	//
	// VerifyConnection and VerifyPeerCertificate run for each connection, also if GetConfigForClient is set. The result
	// of that function decides on certificates, CAs, ClientAuth and versions. NextProtos is ignored.
	TLS *tls.Config
	// Insecure lets all listeners serve clients without credentials beyond loopback. Anybody who reaches them can then
	// read and write everything while etcd's authentication is disabled, and without TLS can read passwords on the way.
	// Default: Open fails for such a listener without TLS, also with a custom Network.
	Insecure bool
	// Hosts are the names by which plain HTTP may reach a loopback address, besides localhost and IP addresses. Other
	// names get status 403, since a web page could be behind them. gRPC and TLS may use any name. Default: none.
	Hosts []string
	// Permissions restricts what each user, the common name of a client's certificate, may read and write. Permissions
	// needs TLS that verifies these certificates. As in etcd, a lease is open to the users who may write all its keys.
	// Compaction, hashes and changes of the cluster need the permission to write all keys. Permissions apply in
	// addition to etcd's users and roles, which clients manage through the API. Default: no restriction.
	Permissions raftstore.Permissions
	// PasswordCost is bcrypt's cost for new passwords. 4 to 31; default 10, as in etcd.
	PasswordCost int
	// TokenTTL is how long a user's token stays valid after it was issued, and on each node after its last use there.
	// The time of issue is compared with the wall clock, so the nodes' clocks must differ by less than TokenTTL. At
	// least 1 s; default 5 min, as in etcd.
	TokenTTL time.Duration

	// MaxRequestBytes limits a request that writes. Open raises the store's limit to fit, also for the store's other
	// users on this node. Use the same value on all nodes. 1 KiB to 15 MiB; default 1.5 MiB, as in etcd.
	MaxRequestBytes int
	// MaxTxnOps limits the comparisons, and the operations of each branch, of a transaction. 1 to 4,096; default 128,
	// as in etcd.
	MaxTxnOps int
	// RequestTimeout limits a request that is not a stream, whatever deadline its client has set. An overloaded
	// store sheds writes that could not finish within it, also those without a deadline. At least 10 ms; default 7 s,
	// as in etcd.
	RequestTimeout time.Duration
	// ProgressInterval is the time between the notifications of an idle watch with progress_notify. At least 100 ms;
	// default 10 min, as in etcd.
	ProgressInterval time.Duration

	// Network is where the server listens. Default: the operating system's network.
	Network clusterparts.Network
	// Logger receives messages for operators. Default: no logging.
	Logger *slog.Logger
}

// encodingSlack is what a request may grow by on its way into the store's log, where ranges have explicit ends.
const encodingSlack = 1 << 20

// maxMessageBytes is the limit for a request with etcd's allowance for gRPC, within which one gets etcd's error.
func (c *Config) maxMessageBytes() int { return c.MaxRequestBytes + 512<<10 }

// Listener is a further address of a server.
type Listener struct {
	// Addr is the TCP address, as host:port. Required.
	Addr string
	// TLS is like Config.TLS. Default: plain TCP, on which Config.Permissions permit nothing.
	TLS *tls.Config
	// MonitoringOnly serves only /metrics, /health, /livez, /readyz and /version, for probes that have no certificate.
	// Such a listener needs no TLS on any address.
	MonitoringOnly bool
}

// allListeners has Listen first.
func (c *Config) allListeners() []Listener {
	return append([]Listener{{Addr: c.Listen, TLS: c.TLS}}, c.Listeners...)
}

// needsCredentials reports whether the clients of a listener at addr must say who they are.
func (c *Config) needsCredentials(l Listener, addr string) bool {
	return !c.Insecure && !l.MonitoringOnly && loopback.IsExposed(c.Network, addr)
}

// checkExposure rejects the listener with that index in allListeners if it would have plain TCP beyond loopback at
// addr. etcd's passwords do not count there, since they can be read on the way.
func (c *Config) checkExposure(index int, addr string) error {
	l := c.allListeners()[index]
	if l.TLS != nil || !c.needsCredentials(l, addr) {
		return nil
	}

	path := "Listen"
	if index > 0 {
		path = fmt.Sprintf("Listeners[%d].Addr", index-1)
	}

	return &clusterparts.FieldError{
		Object: "etcdapi.Config",
		Path:   path,
		Reason: fmt.Sprintf("%s is beyond loopback, where anybody could read and write everything; set TLS, "+
			"or Insecure on a trusted network. An existing plain cluster upgrades with Insecure first", addr),
	}
}

// checkTLS accepts nil, which is plain TCP.
func checkTLS(path string, c *tls.Config, refuse refuseFunc) {
	if c != nil && c.GetConfigForClient == nil && len(c.Certificates) == 0 && c.GetCertificate == nil {
		refuse(path, "has no certificate")
	}
	if certs.HasSecret(c) {
		refuse(path, "comes from a shared secret, whose holders could act as any user; use raftstore.LoadTLS")
	}
}

// setDefaults fills in the defaults and reports all invalid fields.
func (c *Config) setDefaults() error {
	var faults []error
	refuse := func(path, format string, args ...any) {
		faults = append(faults, &clusterparts.FieldError{
			Object: "etcdapi.Config",
			Path:   path,
			Reason: fmt.Sprintf(format, args...),
		})
	}

	if c.Store == nil {
		refuse("Store", "is required")
	}

	c.defaultAndCheckListeners(refuse)
	c.defaultAndCheckSecurity(refuse)
	c.defaultAndCheckLimits(refuse)

	if c.Network == nil {
		c.Network = clusterparts.SystemNetwork{}
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))

	for i, l := range c.allListeners() {
		if _, _, err := net.SplitHostPort(l.Addr); err == nil {
			faults = append(faults, c.checkExposure(i, l.Addr))
		}
	}

	return errors.Join(faults...)
}

// refuseFunc records that the field at path is invalid.
type refuseFunc func(path, format string, args ...any)

func (c *Config) defaultAndCheckListeners(refuse refuseFunc) {
	c.Listen = cmp.Or(c.Listen, "127.0.0.1:2379")
	if _, _, err := net.SplitHostPort(c.Listen); err != nil {
		refuse("Listen", "is %q; must be host:port", c.Listen)
	}

	c.Listeners = slices.Clone(c.Listeners)
	for i, l := range c.Listeners {
		if _, _, err := net.SplitHostPort(l.Addr); err != nil {
			refuse(fmt.Sprintf("Listeners[%d].Addr", i), "is %q; must be host:port", l.Addr)
		}
		checkTLS(fmt.Sprintf("Listeners[%d].TLS", i), l.TLS, refuse)
	}

	c.Hosts = slices.Clone(c.Hosts)
	for i, host := range c.Hosts {
		if host == "" || strings.ContainsAny(host, "/*, ") {
			refuse(fmt.Sprintf("Hosts[%d]", i), "is %q; must be one host name", host)
		}
	}

	c.ClientURLs = maps.Clone(c.ClientURLs)
	for _, name := range slices.Sorted(maps.Keys(c.ClientURLs)) {
		u, err := url.Parse(c.ClientURLs[name])
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Port() == "" {
			refuse("ClientURLs["+name+"]", "is %q; must be like https://host:port", c.ClientURLs[name])
		}
	}
}

func (c *Config) defaultAndCheckSecurity(refuse refuseFunc) {
	checkTLS("TLS", c.TLS, refuse)

	// Permissions trust the name in a client's certificate, so that certificate must be verified.
	isChosenLater := c.TLS != nil && c.TLS.GetConfigForClient != nil
	verifiesClients := c.TLS != nil && c.TLS.ClientCAs != nil && c.TLS.ClientAuth >= tls.VerifyClientCertIfGiven
	if c.Permissions != nil && !isChosenLater && !verifiesClients {
		refuse("Permissions", "need TLS with ClientCAs, and a ClientAuth that verifies certificates")
	}

	c.PasswordCost = cmp.Or(c.PasswordCost, bcrypt.DefaultCost)
	if c.PasswordCost < bcrypt.MinCost || c.PasswordCost > bcrypt.MaxCost {
		refuse("PasswordCost", "is %d; must be %d to %d", c.PasswordCost, bcrypt.MinCost, bcrypt.MaxCost)
	}

	c.TokenTTL = cmp.Or(c.TokenTTL, 5*time.Minute)
	if c.TokenTTL < time.Second {
		refuse("TokenTTL", "is %v; must be at least 1s", c.TokenTTL)
	}
}

func (c *Config) defaultAndCheckLimits(refuse refuseFunc) {
	const most = raftstore.MaxTxnLimit - encodingSlack
	c.MaxRequestBytes = cmp.Or(c.MaxRequestBytes, 1536<<10)
	if c.MaxRequestBytes < 1<<10 || c.MaxRequestBytes > most {
		refuse("MaxRequestBytes", "is %d; must be 1024 to %d", c.MaxRequestBytes, most)
	}

	c.MaxTxnOps = cmp.Or(c.MaxTxnOps, 128)
	if c.MaxTxnOps < 1 || c.MaxTxnOps > maxTxnParts {
		refuse("MaxTxnOps", "is %d; must be 1 to %d", c.MaxTxnOps, maxTxnParts)
	}

	c.RequestTimeout = cmp.Or(c.RequestTimeout, 7*time.Second)
	if c.RequestTimeout < 10*time.Millisecond {
		refuse("RequestTimeout", "is %v; must be at least 10ms", c.RequestTimeout)
	}

	c.ProgressInterval = cmp.Or(c.ProgressInterval, 10*time.Minute)
	if c.ProgressInterval < 100*time.Millisecond {
		refuse("ProgressInterval", "is %v; must be at least 100ms", c.ProgressInterval)
	}
}
