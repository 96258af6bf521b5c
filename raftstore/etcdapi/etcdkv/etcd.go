package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

// etcdSettings has those of etcd's flags that are honoured, with etcd's defaults.
type etcdSettings struct {
	node raftstore.Config
	api  etcdapi.Config

	clientURLs, httpURLs, metricsURLs, advertisedClientURLs string
	peerURLs, advertisedPeerURLs, members, state            string
	electionMilliseconds, tokenSeconds                      int

	clients                              clientTLS
	minVersion, maxVersion, cipherSuites string
	peers                                tlsFlags
	checksPeers                          bool
	hosts                                string
	logLevel, logFormat                  string
}

const defaultClusterToken = "etcd-cluster"

func (s *etcdSettings) declareFlags(f *flag.FlagSet) {
	f.StringVar(&s.node.Name, "name", "default",
		"the node's `name`; with TLS between peers its certificate must have it")
	f.StringVar(&s.node.Dir, "data-dir", "", "the node's own `folder` (default: NAME.etcd)")
	f.StringVar(&s.clientURLs, "listen-client-urls", "http://localhost:2379", "`URLs` for clients")
	f.StringVar(&s.httpURLs, "listen-client-http-urls", "", "further `URLs` for clients")
	f.StringVar(&s.metricsURLs, "listen-metrics-urls", "",
		"`URLs` that serve only /metrics, /health, /livez and /readyz")
	f.StringVar(&s.advertisedClientURLs, "advertise-client-urls", "", "`URLs`, of which the member list has the first")
	f.StringVar(&s.peerURLs, "listen-peer-urls", "http://localhost:2380", "one `URL` for the other nodes")
	f.StringVar(&s.advertisedPeerURLs, "initial-advertise-peer-urls", "",
		"`URLs`, at the first of which the other nodes reach this one")
	f.StringVar(&s.members, "initial-cluster", "", "`name=URL` of each node, comma-separated (default: this one alone)")
	f.StringVar(&s.state, "initial-cluster-state", "new",
		"`new` forms a cluster once all its nodes are up; existing only joins")
	f.StringVar(&s.node.Cluster, "initial-cluster-token", defaultClusterToken,
		"`name` of the cluster; each node needs it at each start")
	f.IntVar(&s.electionMilliseconds, "election-timeout", 1000,
		"most `milliseconds` until a follower stands for election")
	f.Int64Var(&s.node.Quota, "quota-backend-bytes", 0,
		"size in `bytes` above which puts are refused; 0: 2 GiB; negative: no limit")
	f.IntVar(&s.api.MaxTxnOps, "max-txn-ops", 128, "most `operations` in a transaction")
	f.IntVar(&s.api.MaxRequestBytes, "max-request-bytes", 1536<<10, "most `bytes` in a request")

	for _, name := range []string{"watch-progress-notify-interval", "experimental-watch-progress-notify-interval"} {
		f.DurationVar(&s.api.ProgressInterval, name, 10*time.Minute,
			"`time` between the notifications of an idle watch")
	}

	f.IntVar(&s.api.PasswordCost, "bcrypt-cost", 10, "`cost` of the hashes of new passwords")
	f.IntVar(&s.tokenSeconds, "auth-token-ttl", 300, "`seconds` after which a token that is not used ends")

	s.clients.certFlag, s.clients.caFlag = "--cert-file", "--trusted-ca-file"
	f.StringVar(&s.clients.cert, "cert-file", "", "`file` with the certificate for clients")
	f.StringVar(&s.clients.key, "key-file", "", "`file` with its key")
	f.StringVar(&s.clients.ca, "trusted-ca-file", "",
		"`file` with authorities, from which each client then needs a certificate")
	f.BoolVar(&s.clients.namesUsers, "client-cert-auth", false, "the common name of a client's certificate is its user")
	f.StringVar(&s.minVersion, "tls-min-version", "TLS1.2", "for clients, `TLS1.2` or TLS1.3; peers have 1.3")
	f.StringVar(&s.maxVersion, "tls-max-version", "", "for clients, `TLS1.2` or TLS1.3")
	f.StringVar(&s.cipherSuites, "cipher-suites", "", "`names` of those that clients may use with TLS 1.2")
	f.StringVar(&s.peers.cert, "peer-cert-file", "", "`file` with the certificate for other nodes")
	f.StringVar(&s.peers.key, "peer-key-file", "", "`file` with its key")
	f.StringVar(&s.peers.ca, "peer-trusted-ca-file", "", "`file` with the authorities of the other nodes")
	f.BoolVar(&s.checksPeers, "peer-client-cert-auth", false, "with TLS, nodes always check each other's certificates")
	f.BoolVar(&s.api.Insecure, "insecure", false, insecureUsage)
	f.StringVar(&s.hosts, "hosts", "", hostsUsage)
	f.StringVar(&s.logLevel, "log-level", "info", "debug, `info`, warn or error")
	f.StringVar(&s.logFormat, "log-format", "json", "`json` or console")
}

// etcdCommand runs a node in etcd's place.
func etcdCommand(f *flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
	var s etcdSettings
	s.declareFlags(f)

	foreign := declareForeignFlags(f)
	wantsVersion := f.Bool("version", false, "print the version of etcd's API that is served")
	return func(ctx context.Context, stdout, stderr io.Writer) error {
		if *wantsVersion { // scripts read the first line
			_, err := fmt.Fprintf(stdout,
				"etcd Version: %s\nServer: etcdkv, which has the API of that version\nGo Version: %s\nGo OS/Arch: %s/%s\n",
				etcdapi.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		}

		unknown, err := setFromEnvironment(f)
		ignored, refusal := judgeForeignFlags(foreign)
		if err := errors.Join(err, refusal, s.configureLog(stderr)); err != nil {
			return err
		}

		ignored = append(ignored, unknown...)
		if len(ignored) > 0 {
			s.node.Logger.Warn("these settings have no effect here", "settings", strings.Join(ignored, " "))
		}

		if err := errors.Join(s.configureStore(), s.configurePeers(), s.configureClients()); err != nil {
			return err
		}

		if err := etcdSecurityFlags.checkExposure(s.node, s.api); err != nil {
			return err
		}

		return serveNode(ctx, s.node, s.api, stdout)
	}
}

func (s *etcdSettings) configureLog(stderr io.Writer) error {
	level, isKnown := map[string]slog.Level{
		"debug": slog.LevelDebug,
		"info":  slog.LevelInfo,
		"warn":  slog.LevelWarn,
		"error": slog.LevelError,
		"panic": slog.LevelError,
		"fatal": slog.LevelError,
	}[s.logLevel]

	switch options := (&slog.HandlerOptions{Level: level}); {
	case !isKnown:
		return badFlag("--log-level", fmt.Sprintf("is %q; must be debug, info, warn or error", s.logLevel))
	case s.logFormat == "json":
		s.node.Logger = slog.New(slog.NewJSONHandler(stderr, options))
	case s.logFormat == "console":
		s.node.Logger = slog.New(slog.NewTextHandler(stderr, options))
	default:
		return badFlag("--log-format", fmt.Sprintf("is %q; must be json or console", s.logFormat))
	}

	s.api.Logger = s.node.Logger
	return nil
}

func (s *etcdSettings) configureStore() error {
	s.node.Dir = cmp.Or(s.node.Dir, s.node.Name+".etcd")
	s.node.Quota, s.node.HistoryBytes = max(cmp.Or(s.node.Quota, 2<<30), 0), 1<<30

	// Raft waits up to twice as long.
	s.node.HeartbeatTimeout = time.Duration(s.electionMilliseconds) * time.Millisecond / 2
	if s.node.Cluster == defaultClusterToken {
		s.node.Cluster = ""
	}

	if _, err := os.Stat(filepath.Join(s.node.Dir, "member", "snap")); err == nil {
		return badFlag("--data-dir",
			"has etcd's own data, which etcdkv cannot read; name an empty folder, and move the keys with etcdkv copy")
	}

	return nil
}

func splitList(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' })
}

func (s *etcdSettings) configurePeers() (err error) {
	var faults []error
	wantsTLS := s.checksPeers
	hostOf := func(flagName, url string) string {
		scheme, hostPort, err := splitURL(flagName, url)
		faults, wantsTLS = append(faults, err), wantsTLS || scheme == "https"
		return hostPort
	}

	if len(splitList(s.peerURLs)) != 1 {
		return badFlag("--listen-peer-urls", "must have one URL; 0.0.0.0 stands for all addresses")
	}

	s.node.Listen = hostOf("--listen-peer-urls", splitList(s.peerURLs)[0])
	if urls := splitList(s.advertisedPeerURLs); len(urls) > 0 {
		s.node.Advertise = hostOf("--initial-advertise-peer-urls", urls[0])
	}

	names := map[string]bool{}
	for _, entry := range splitList(s.members) {
		name, url, _ := strings.Cut(strings.TrimSpace(entry), "=")
		names[name] = true
		if name == s.node.Name {
			s.node.Advertise = cmp.Or(s.node.Advertise, hostOf("--initial-cluster", url))
		} else {
			s.node.Join = append(s.node.Join, hostOf("--initial-cluster", url))
		}
	}

	if host, port, _ := net.SplitHostPort(s.node.Listen); s.node.Advertise == "" && net.ParseIP(host).IsUnspecified() {
		s.node.Advertise = net.JoinHostPort("127.0.0.1", port)
	}

	switch {
	case len(names) > 0 && !names[s.node.Name]:
		faults = append(faults, badFlag("--initial-cluster", fmt.Sprintf("does not have this node, %q", s.node.Name)))
	case s.state == "new":
		s.node.BootstrapExpect = max(len(names), 1)
	case s.state != "existing":
		faults = append(faults, badFlag("--initial-cluster-state",
			fmt.Sprintf("is %q; must be new or existing", s.state)))
	}

	if p := s.peers; p.cert != "" && p.key != "" && p.ca != "" {
		s.node.TLS, err = p.loadMutual(s.node.Logger)
	} else if wantsTLS || p.cert+p.key+p.ca != "" {
		err = badFlag("--peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
			"are all needed for TLS between peers, which is always mutual")
	}

	return errors.Join(append(faults, err)...)
}

func (s *etcdSettings) configureClients() error {
	s.api.Hosts = splitList(s.hosts)
	s.api.TokenTTL = time.Duration(s.tokenSeconds) * time.Second
	if urls := splitList(s.advertisedClientURLs); len(urls) > 0 {
		s.api.ClientURLs = map[string]string{s.node.Name: urls[0]}
	}

	if s.clients.namesUsers && s.clients.ca == "" {
		return badFlag("--client-cert-auth", "needs --trusted-ca-file")
	}

	if err := s.chooseCiphers(); err != nil {
		return err
	}

	secured, err := s.clients.load(s.node.Logger)
	if err != nil {
		return err
	}

	listeners, err := parseListeners("--listen-client-urls", splitList(s.clientURLs+","+s.httpURLs), secured, false)
	monitors, monitorErr := parseListeners("--listen-metrics-urls", splitList(s.metricsURLs), secured, true)
	switch {
	case err != nil || monitorErr != nil:
		return errors.Join(err, monitorErr)
	case len(listeners) == 0:
		return badFlag("--listen-client-urls", "is empty")
	case secured != nil && !slices.ContainsFunc(listeners, hasTLS):
		return badFlag("--cert-file", "would guard nothing, since --listen-client-urls has no https URL")
	}

	setListeners(&s.api, append(listeners, monitors...))
	return nil
}

func (s *etcdSettings) chooseCiphers() error {
	versions := map[string]uint16{"": 0, "TLS1.2": tls.VersionTLS12, "TLS1.3": tls.VersionTLS13}
	least, isLeastKnown := versions[s.minVersion]

	most, isMostKnown := versions[s.maxVersion]
	if !isLeastKnown || !isMostKnown || most != 0 && most < least {
		return badFlag("--tls-min-version and --tls-max-version", "must be TLS1.2 or TLS1.3, in this order")
	}

	s.clients.minVersion, s.clients.maxVersion = least, most
	known := slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites())
	for _, name := range splitList(s.cipherSuites) {
		i := slices.IndexFunc(known, func(c *tls.CipherSuite) bool {
			return c.Name == name || c.Name == name+"_SHA256" && strings.HasSuffix(name, "POLY1305")
		})
		if i < 0 {
			return badFlag("--cipher-suites", fmt.Sprintf("has %q, which is unknown", name))
		}
		s.clients.cipherSuites = append(s.clients.cipherSuites, known[i].ID)
	}

	return nil
}

var etcdSecurityFlags = securityFlags{
	peers:     "--listen-peer-urls",
	peerTLS:   "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
	clients:   "--listen-client-urls",
	clientTLS: "--cert-file and --key-file with an https URL",
	insecure:  "--insecure (ETCD_INSECURE=true)",
}

var etcdFlagsOfFields = flagNames{
	"raftstore.Config.Name":             "--name",
	"raftstore.Config.Dir":              "--data-dir",
	"raftstore.Config.Cluster":          "--initial-cluster-token",
	"raftstore.Config.Listen":           "--listen-peer-urls",
	"raftstore.Config.Advertise":        "--initial-advertise-peer-urls",
	"raftstore.Config.Join":             "--initial-cluster",
	"raftstore.Config.BootstrapExpect":  "the size of --initial-cluster",
	"raftstore.Config.HeartbeatTimeout": "half of --election-timeout",
	"raftstore.Config.Quota":            "--quota-backend-bytes",
	"raftstore.Config.TLS":              "--peer-cert-file",
	"etcdapi.Config.Listen":             "--listen-client-urls",
	"etcdapi.Config.Hosts":              "--hosts",
	"etcdapi.Config.ClientURLs":         "--advertise-client-urls",
	"etcdapi.Config.MaxTxnOps":          "--max-txn-ops",
	"etcdapi.Config.MaxRequestBytes":    "--max-request-bytes",
	"etcdapi.Config.ProgressInterval":   "--watch-progress-notify-interval",
	"etcdapi.Config.PasswordCost":       "--bcrypt-cost",
	"etcdapi.Config.TokenTTL":           "--auth-token-ttl",
}
