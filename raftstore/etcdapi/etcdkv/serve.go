package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func addNodeFlags(f *flag.FlagSet, node *raftstore.Config) {
	f.StringVar(&node.Name, "name", "n1",
		"the node's `name`, unique in its cluster; with TLS its certificate must have it")
	f.StringVar(&node.Dir, "dir", "", "the node's own `folder`; required")
	f.StringVar(&node.Cluster, "cluster", "", "`name` of the cluster; others are refused")
}

const (
	insecureUsage = "serve nodes and clients without credentials beyond loopback, where anybody can then read and write"
	hostsUsage    = "`names` by which plain HTTP may reach a loopback address besides localhost, comma-separated"
)

// securityFlags are the names that a command has for the flags that an open port needs.
type securityFlags struct{ peers, peerTLS, clients, clientTLS, insecure string }

// checkExposure says in the command's words what the two Open functions would, before the store has made its folder.
func (f securityFlags) checkExposure(node raftstore.Config, api etcdapi.Config) error {
	var faults []error
	check := func(flagName, addr string, secured *tls.Config, tlsFlags string) {
		_, _, malformed := net.SplitHostPort(addr) // Open reports that
		if api.Insecure || secured != nil || malformed != nil || !loopback.IsExposed(nil, addr) {
			return
		}

		const reason = "%s is beyond loopback without TLS, so anybody could read and write everything; give %s, " +
			"or %s on a trusted network. An existing plain cluster upgrades with %[3]s first"
		faults = append(faults, badFlag(flagName, fmt.Sprintf(reason, addr, tlsFlags, f.insecure)))
	}

	check(f.peers, node.Listen, node.TLS, f.peerTLS)
	check(f.clients, api.Listen, api.TLS, f.clientTLS)
	for _, l := range api.Listeners {
		if !l.MonitoringOnly {
			check(f.clients, l.Addr, l.TLS, f.clientTLS)
		}
	}

	return errors.Join(faults...)
}

var serveSecurityFlags = securityFlags{
	peers:     "-listen",
	peerTLS:   "-cert, -key and -ca",
	clients:   "-etcd",
	clientTLS: "-etcd-cert and -etcd-key with an address without http://",
	insecure:  "-insecure",
}

func serveCommand(f *flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
	var node raftstore.Config
	var api etcdapi.Config
	var clientURLs, addresses, monitors []string

	addNodeFlags(f, &node)
	f.StringVar(&node.Listen, "listen", "127.0.0.1:2380", "TCP `address` for the other nodes")
	f.StringVar(&node.Advertise, "advertise", "",
		"`address` at which the other nodes reach this one (default: -listen)")
	listFlag(f, &node.Join, "join", "`addresses` (-listen) of other nodes, comma-separated")
	f.IntVar(&node.BootstrapExpect, "expect", -1,
		"form a cluster when this many `nodes` have found each other; 0: only join one; -1: 0 with -join, else 1")
	f.BoolVar(&node.Learner, "learner", false, "never vote")
	f.Int64Var(&node.Quota, "quota", 0, "size in `bytes` above which puts are refused; 0: no limit")
	f.Int64Var(&node.HistoryBytes, "history", 1<<30,
		"`bytes` of history, beyond which the oldest is compacted without being asked")

	listFlag(f, &addresses, "etcd",
		"TCP `addresses` for etcd's API, comma-separated; one that begins with http:// has no TLS (default 127.0.0.1:2379)")
	listFlag(f, &monitors, "monitor",
		"TCP `addresses` without TLS that serve only /metrics, /health, /livez and /readyz")
	f.IntVar(&api.MaxRequestBytes, "max-request-bytes", 1536<<10, "most `bytes` in a request")

	listFlag(f, &clientURLs, "client-urls",
		"`name=URL` of each node's -etcd, comma-separated, for the member list "+
			"(default: each node's host, and the first port)")
	f.IntVar(&api.MaxTxnOps, "max-txn-ops", 128, "most `operations` in a transaction")
	f.DurationVar(&api.ProgressInterval, "progress-interval", 10*time.Minute,
		"`time` between the notifications of an idle watch")

	clients := clientTLS{certFlag: "-etcd-cert", caFlag: "-etcd-ca", namesUsers: true}
	f.StringVar(&clients.cert, "etcd-cert", "",
		"`file` with the certificate for etcd's clients, who may use TLS 1.2 (default: mutual TLS 1.3 by -cert, -key and -ca)")
	f.StringVar(&clients.key, "etcd-key", "", "`file` with its key")
	f.StringVar(&clients.ca, "etcd-ca", "",
		"`file` with the authorities of etcd's clients; with -etcd-cert and without it they log in instead")

	f.BoolVar(&api.Insecure, "insecure", false, insecureUsage)
	listFlag(f, &api.Hosts, "hosts", hostsUsage)

	files := addTLSFlags(f, "")
	permit := f.String("permit", "", "`file` with the permissions of nodes and users, as for examples/kv; needs TLS")
	verbose := f.Bool("v", false, "log more than warnings")

	return func(ctx context.Context, stdout, stderr io.Writer) (err error) {
		level := slog.LevelWarn
		if *verbose {
			level = slog.LevelInfo
		}
		node.Logger = slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level}))

		// By default, a node that has no cluster to join forms its own.
		if node.BootstrapExpect == -1 {
			node.BootstrapExpect = 0
			if len(node.Join) == 0 && !node.Learner {
				node.BootstrapExpect = 1
			}
		}

		node.TLS, err = files.loadMutual(node.Logger)
		if err != nil {
			return err
		}
		if *permit != "" {
			node.Permissions, err = loadPermissions(*permit)
			if err != nil {
				return err
			}
		}

		secured, err := clients.load(node.Logger)
		if err != nil {
			return err
		}
		if secured != nil && clients.ca == "" && *permit != "" {
			return badFlag("-permit", "needs -etcd-ca, since its users are the names in certificates")
		}

		if addresses == nil {
			addresses = []string{"127.0.0.1:2379"}
		}
		listeners, err := parseListeners("-etcd", addresses, cmp.Or(secured, node.TLS), false)
		more, monitorErr := parseListeners("-monitor", monitors, nil, true)
		if err := errors.Join(err, monitorErr); err != nil {
			return err
		}
		if secured != nil && !slices.ContainsFunc(listeners, hasTLS) {
			return badFlag("-etcd-cert", "would guard nothing, since all addresses in -etcd begin with http://")
		}

		setListeners(&api, append(listeners, more...))
		api.Permissions = node.Permissions
		api.Logger = node.Logger
		api.ClientURLs = map[string]string{}
		for _, entry := range clientURLs {
			name, url, _ := strings.Cut(entry, "=")
			api.ClientURLs[name] = url
		}

		if err := serveSecurityFlags.checkExposure(node, api); err != nil {
			return err
		}

		return serveNode(ctx, node, api, stdout)
	}
}

// parseListeners takes host:port, which has TLS if there is any, and URLs.
func parseListeners(
	flagName string, addresses []string, secured *tls.Config, monitoringOnly bool,
) (listeners []etcdapi.Listener, err error) {
	for _, address := range addresses {
		scheme, hostPort, err := splitURL(flagName, address)
		if err != nil {
			return nil, err
		}

		listener := etcdapi.Listener{Addr: hostPort, TLS: secured, MonitoringOnly: monitoringOnly}
		if scheme == "http" {
			listener.TLS = nil
		} else if scheme == "https" && secured == nil {
			return nil, badFlag(flagName, fmt.Sprintf("has %s, but there is no certificate for it", address))
		}

		listeners = append(listeners, listener)
	}

	return listeners, nil
}

// splitURL also takes host:port, and the tcp:// of the member list. For both the scheme is "".
func splitURL(flagName, address string) (scheme, hostPort string, err error) {
	scheme, hostPort, hasScheme := strings.Cut(strings.TrimSuffix(strings.TrimSpace(address), "/"), "://")
	if !hasScheme {
		scheme, hostPort = "", scheme
	} else if scheme == "tcp" {
		scheme = ""
	}

	host, port, err := net.SplitHostPort(hostPort)
	if err != nil || strings.Contains(hostPort, "/") || scheme != "" && scheme != "http" && scheme != "https" {
		return "", "", badFlag(flagName,
			fmt.Sprintf("has %q; must be like host:port, http://host:port or https://host:port", address))
	}
	if host == "localhost" {
		hostPort = net.JoinHostPort("127.0.0.1", port)
	}

	return scheme, hostPort, nil
}

func hasTLS(l etcdapi.Listener) bool { return l.TLS != nil }

// setListeners puts one with TLS first, if there is one: the member list names the first, and permissions are checked
// against it.
func setListeners(api *etcdapi.Config, listeners []etcdapi.Listener) {
	first := max(slices.IndexFunc(listeners, func(l etcdapi.Listener) bool {
		return hasTLS(l) && !l.MonitoringOnly
	}), 0)
	api.Listen, api.TLS = listeners[first].Addr, listeners[first].TLS
	api.Listeners = slices.Delete(listeners, first, first+1)
}

func serveNode(ctx context.Context, node raftstore.Config, api etcdapi.Config, stdout io.Writer) (err error) {
	// Opening the store ties the folder to the node's name, so the likeliest mistake is looked for first.
	for _, wanted := range append([]etcdapi.Listener{{Addr: api.Listen}}, api.Listeners...) {
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", wanted.Addr)
		if err == nil {
			err = listener.Close()
		}
		if err != nil {
			return fmt.Errorf("the address for etcd's API: %w", err)
		}
	}

	if node.Permissions == nil { // or else the operator has said who may do what on that port
		node.CheckClients = etcdapi.CheckStoreClients
	}

	node.Insecure = api.Insecure
	api.Store, err = raftstore.Open(node)
	if err != nil {
		return err
	}

	server, err := etcdapi.Open(api)
	if err != nil {
		return errors.Join(err, api.Store.Close())
	}

	fmt.Fprintf(stdout, "node %s: nodes at %s, etcd's API at %s\n",
		node.Name, api.Store.AdvertisedHost(), server.Addr())
	if awaitReady(ctx, api.Store, node.Logger) {
		notifySystemd("READY=1", node.Logger)
	}

	select {
	case <-ctx.Done():
	case <-server.Done():
		err = server.Err()
	}

	notifySystemd("STOPPING=1", node.Logger)
	bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()

	err = errors.Join(err, server.Shutdown(bye))

	// This outlasts a short outage, and ends before systemd's default timeout of 90 s.
	handover, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()

	return errors.Join(err, api.Store.GracefulStop(handover))
}

// notifySystemd does nothing unless the unit has Type=notify.
func notifySystemd(state string, log *slog.Logger) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return
	}

	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err == nil {
		_ = conn.SetWriteDeadline(time.Now().Add(5 * time.Second))
		_, err = io.WriteString(conn, state)
		err = errors.Join(err, conn.Close())
	}

	if err != nil {
		log.Warn("systemd could not be notified", "state", state, "error", err)
	}
}

// awaitReady logs what the store waits for. It returns false if the store stops or ctx ends first.
func awaitReady(ctx context.Context, store *raftstore.Store, log *slog.Logger) bool {
	for wait := 5 * time.Second; ; wait = time.Minute {
		limited, cancel := context.WithTimeout(ctx, wait)
		err := store.WaitReady(limited)
		cancel()
		if ctx.Err() != nil || !errors.Is(err, raftstore.ErrNoLeader) {
			return err == nil
		}
		log.Warn("not ready yet", "error", err)
	}
}

func loadPermissions(file string) (raftstore.Permissions, error) {
	text, err := manifest.ReadText(file)
	permissions := raftstore.Permissions{}
	if err == nil {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		err = pasted.ExplainJSON(text, decoder.Decode(&permissions))
	}

	if err == nil && permissions == nil {
		err = errors.New("is null, which would permit everything")
	}
	if err != nil {
		return nil, badFlag("-permit", fmt.Sprintf(`%v; it must be like [{"Name": "n1", "Write": [""]}]`, err))
	}

	return permissions, nil
}
