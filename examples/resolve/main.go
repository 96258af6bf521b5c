// Resolve serves the names of services from Kubernetes' manifests, and static records from zone files, as a cluster's
// DNS would; with -query it asks one question instead.
//
//	kubectl get svc,endpointslices -A -o yaml | go run ./examples/resolve -listen 127.0.0.1:5353
//	go run ./examples/resolve -query web.shop.svc.cluster.local manifests/
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

func main() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(40) // bounds the peak while loading; answers hardly allocate
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := runResolve(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

type options struct {
	zone         dns.ZoneConfig
	listen       []string
	forward      map[string]dns.ForwardConfig // by domain
	order        dns.UpstreamOrder
	hosts        map[string][]dns.Record // by name
	recursion    []netip.Prefix          // clients that may use the upstreams
	zoneFile     string
	skipInvalid  bool
	asJSON       bool
	unsynced     bool
	autopath     bool
	metrics      string
	metricsHosts []string
	query        string
	paths        []string
	pollInterval time.Duration // between checks for changed files
}

func runResolve(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Tool{Name: "resolve", Dispatch: parseAndServe}.Run(ctx, args, stdin, stdout, stderr)
}

func parseAndServe(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	opt, err := parseResolveFlags(args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(stderr, "resolve:", err)
		return 2
	}

	if err := serveDNS(ctx, opt, stdin, stdout, stderr); err != nil {
		fmt.Fprintln(stderr, "resolve:", err)
		return 1
	}

	return 0
}

func parseResolveFlags(args []string, stderr io.Writer) (options, error) {
	opt := options{
		pollInterval: time.Second / 2,
		forward:      map[string]dns.ForwardConfig{},
		hosts:        map[string][]dns.Record{},
	}

	f := flag.NewFlagSet("resolve", flag.ContinueOnError)
	f.SetOutput(stderr)

	declareZoneFlags(f, &opt.zone)
	f.Func("listen", "`address` for UDP and TCP; repeatable (default: 127.0.0.1, any port)", func(s string) error {
		opt.listen = append(opt.listen, s)
		return nil
	})

	f.BoolVar(&opt.autopath, "autopath", false,
		"walk the search list on the server, for clients whose resolv.conf has: search search.NAMESPACE.ZONE.ap.k8s.io")
	f.BoolVar(&opt.unsynced, "unsynced", false, "leave the zone unsynced: unknown names get SERVFAIL")
	f.StringVar(&opt.metrics, "metrics", "", "`address` for Prometheus metrics (/metrics) and readiness (/ready)")
	f.Func("metrics-hosts", "`names` by which a proxy reaches -metrics on loopback, with commas", func(s string) error {
		opt.metricsHosts = strings.Split(s, ",")
		return nil
	})
	f.StringVar(&opt.zoneFile, "zonefile", "", "`file` with static records of the zone (RFC 1035)")
	f.BoolVar(&opt.skipInvalid, "skip-invalid", false, "report invalid records of -zonefile and serve the rest")

	caFile := f.String("tls-ca", "", "PEM `file` with the authorities of tls:// upstreams (default: the system's)")
	serverName := f.String("tls-servername", "",
		"`name` in the certificates of tls:// upstreams without #NAME (default: their addresses)")
	declareUpstreamFlags(f, &opt)

	f.StringVar(&opt.query, "query", "", "look up this `name` with Go's resolver, print the result and exit")
	cli.OutputFlag(f, &opt.asJSON, "one object: the result of -query, or what is served where")

	f.Usage = func() {
		fmt.Fprint(f.Output(),
			"usage: resolve [flags] [manifest…]\n\nServes the names of the services in manifests: files, folders, or standard input as - "+
				"(the default unless there is a zone file).\nFiles are read again when they change. Services without EndpointSlices among the manifests have no endpoints.\n\n")
		f.PrintDefaults()
	}

	if err := cli.Parse(f, args); err != nil {
		return opt, err
	}

	opt.paths = f.Args()
	opt.zone.TTL = cmp.Or(opt.zone.TTL, dns.ZeroTTL)
	if opt.zone.ReverseFallthrough && (len(opt.zone.Reverse) == 0 || len(opt.forward) == 0) {
		return opt, errors.New("-fallthrough needs -reverse, and -upstream or -stub")
	}
	if opt.recursion == nil {
		opt.recursion = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")}
	}

	return opt, opt.applyTLSFlags(*caFile, *serverName)
}

func declareZoneFlags(f *flag.FlagSet, zone *dns.ZoneConfig) {
	f.StringVar(&zone.Origin, "zone", "cluster.local.", "the zone's `name`")
	f.DurationVar(&zone.TTL, "ttl", 5*time.Second, "how long answers may be cached; 0: not at all")

	f.Func("reverse", "`prefix` to serve PTR records for; repeatable", func(s string) error {
		p, err := netip.ParsePrefix(s)
		zone.Reverse = append(zone.Reverse, p)
		return err
	})

	f.BoolVar(&zone.ReverseFallthrough, "fallthrough", false,
		"forward reverse names of -reverse that the zone does not have")

	f.Func("pods", "whether pods have names by their addresses: off, verified or insecure (default off)",
		func(s string) error {
			zone.Pods = dns.PodNames(s)
			if s == "off" {
				zone.Pods = dns.PodsOff
			}
			return nil
		})

	f.StringVar(&zone.NodeZone, "node-zone", "",
		"topology `zone` whose endpoints are preferred for headless services that want it")
	f.Func("namespaces", "comma-separated `namespaces` to serve (default: all)", func(s string) error {
		zone.Namespaces = strings.Split(s, ",")
		return nil
	})

	f.BoolVar(&zone.IgnoreEmpty, "ignore-empty", false, "leave out services without ready endpoints")
	f.BoolVar(&zone.EndpointPodNames, "endpoint-pod-names", false,
		"name endpoints without a hostname after their pods")
}

func declareUpstreamFlags(f *flag.FlagSet, opt *options) {
	f.Func("upstream",
		"`resolver` for all other names: [tcp://]ADDRESS[:PORT], tls://ADDRESS[:PORT][#NAME], or a file like /etc/resolv.conf; repeatable",
		func(s string) error {
			return opt.addUpstream(".", s)
		})

	f.Func("stub", "`domain=resolver`, like -upstream for one domain; repeatable", func(s string) error {
		domain, address, _ := strings.Cut(s, "=")
		return opt.addUpstream(domain, address)
	})

	f.Func("order", "`order` of the upstreams of a domain: listed or fastest (default: listed for a file, else fastest)",
		func(s string) error {
			opt.order = dns.UpstreamOrder(s)
			if opt.order != dns.OrderListed && opt.order != dns.OrderFastest {
				return errors.New("neither listed nor fastest")
			}
			return nil
		})

	f.Func("host", "`name=address` that overrides one name, and not the names below it; repeatable", opt.addHost)

	f.Func("recursion", "`prefix` of the clients that may use -upstream and -stub; repeatable (default: loopback)",
		func(s string) error {
			p, err := netip.ParsePrefix(s)
			opt.recursion = append(opt.recursion, p)
			return err
		})
}

func serveDNS(ctx context.Context, opt options, stdin io.Reader, stdout, stderr io.Writer) error {
	level := slog.LevelInfo
	if opt.query != "" {
		level = slog.LevelWarn
	}

	log := slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level}))
	opt.zone.Logger = log
	opt.zone.ExpectServices = true

	zone, err := dns.NewZone(opt.zone)
	if err != nil {
		return err
	}

	routes := zoneRoutes(zone, opt.autopath)
	forwarders := map[string]*dns.Forwarder{}
	for domain, cfg := range opt.forward {
		if routes[domain] != nil {
			return fmt.Errorf("%s is already served by the zone", domain)
		}

		cfg.Logger, cfg.Order = log, opt.order
		f, err := dns.NewForwarder(cfg)
		if err != nil {
			return fmt.Errorf("setting up the upstreams for %s: %w", domain, err)
		}
		defer f.Close()

		routes[domain], forwarders[domain] = f, f
	}

	srv, err := dns.Open(dns.Config{Listen: opt.listen, Routes: routes, Hosts: opt.hosts, Recursion: opt.recursion})
	if err != nil {
		return err
	}
	defer srv.Close()

	if opt.metrics != "" {
		m, err := serveDNSMetrics(opt.metrics, opt.metricsHosts, srv, zone, forwarders)
		if err != nil {
			return fmt.Errorf("-metrics: %w", err)
		}
		defer m.Close()
		opt.metrics = m.Addr
	}

	loader, err := newZoneLoader(zone, opt, stdin, stderr)
	if err != nil {
		return err
	}

	err = loader.loadZone(ctx)
	switch {
	case ctx.Err() != nil: // an interrupt is no failure
		return nil
	case err != nil:
		return err
	case opt.query != "":
		return explainRefusal(printLookup(ctx, srv.Addr(), opt.query, opt.asJSON, stdout), srv, zone)
	}

	if err := printServing(zone, srv, opt, stdout); err != nil {
		return err
	}

	return reloadUntilStopped(ctx, srv, loader)
}

// zoneRoutes returns the domains that the zone answers for.
func zoneRoutes(zone *dns.Zone, autopath bool) map[string]dns.Source {
	routes := map[string]dns.Source{}
	for _, origin := range zone.Origins() {
		routes[origin] = zone
	}

	if autopath {
		name, source := zone.Search()
		routes[name] = source
	}

	return routes
}

// reloadUntilStopped follows the files until the server fails, or ctx ends and the server has shut down.
func reloadUntilStopped(ctx context.Context, srv *dns.Server, loader *zoneLoader) error {
	for ctx.Err() == nil {
		select {
		case <-time.After(loader.opt.pollInterval):
			loader.reloadIfChanged(ctx)
		case <-ctx.Done():
		case <-srv.Done():
			return srv.Err()
		}
	}

	bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()

	// Queries that wait for a dead upstream are no failure of this server.
	if err := srv.Shutdown(bye); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}

	return nil
}

// printServing prints what is served where.
func printServing(zone *dns.Zone, srv *dns.Server, opt options, stdout io.Writer) error {
	st, origin := zone.Stats(), zone.Origins()[0]
	if opt.asJSON {
		return json.NewEncoder(stdout).Encode(map[string]any{
			"zone":     origin,
			"services": st.Services,
			"static":   st.Static,
			"skipped":  st.Skipped,
			"listen":   srv.Addrs(),
			"metrics":  opt.metrics,
		})
	}

	line := fmt.Sprintf("%d services and %d other names of %s on %v", st.Services, st.Static, origin, srv.Addrs())
	if st.Skipped > 0 {
		line += fmt.Sprintf(", %d records skipped", st.Skipped)
	}
	if opt.metrics != "" {
		line += ", metrics on " + opt.metrics
	}

	_, err := fmt.Fprintln(stdout, line)
	return err
}

// explainRefusal adds the cause to the error of a refused query, which Go's resolver only calls "server misbehaving".
func explainRefusal(err error, srv *dns.Server, zone *dns.Zone) error {
	if err == nil || srv.Stats().Refused == 0 {
		return err
	}
	return fmt.Errorf("%w: refused, and not in %s (use the full name, or see -reverse, -upstream and -recursion)",
		err, strings.Join(zone.Origins(), " or "))
}

// printLookup prints the addresses of a name, or the names of an address, as Go's resolver gets them.
func printLookup(ctx context.Context, server netip.AddrPort, query string, asJSON bool, stdout io.Writer) error {
	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.String())
	}}

	var got []string
	var err error
	if _, notAddr := netip.ParseAddr(query); notAddr == nil {
		got, err = r.LookupAddr(ctx, query)
	} else {
		got, err = r.LookupHost(ctx, strings.TrimSuffix(query, ".")+".")
	}

	if failed := new(net.DNSError); errors.As(err, &failed) {
		failed.Server = server.String() // and not the one in resolv.conf
	}

	if err != nil {
		return err
	}

	slices.Sort(got)
	if asJSON {
		return json.NewEncoder(stdout).Encode(map[string]any{"query": query, "answers": got})
	}

	for _, g := range got {
		fmt.Fprintln(stdout, g)
	}

	return nil
}
