package main

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

type options struct {
	paths []string
	kube  kube.Options
	json  bool

	// For serve.
	gateway            gateway.Config
	accessLog, metrics string
	hosts              []string // of the metrics page
	grace              time.Duration
	verbose            bool

	request *http.Request // for explain
}

var usages = map[string]string{
	"serve": `usage: gateway [serve] [flags] [manifest…]
       gateway check [flags] [manifest…]
       gateway explain [flags] URL [manifest…]

Serves Gateways with their routes, and Ingresses, until it is interrupted. Backends are Services with EndpointSlices or Pods.
Reads files, folders, or standard input as - (the default), and again when files change.
`,
	"check": `usage: gateway check [flags] [manifest…]

Prints the conditions of each object, and what differs from ingress-nginx, without listening.
The exit status is 1 if anything would not be served as it is written.
`,
	"explain": `usage: gateway explain [flags] URL [manifest…]

Prints which route would take a request and why the others would not, without sending it. The exit status is 1 if none would.
`,
}

func parseFlags(command string, args []string, stderr io.Writer) (options, error) {
	var opt options
	f := flag.NewFlagSet("gateway "+command, flag.ContinueOnError)
	f.SetOutput(stderr)

	f.Usage = func() {
		fmt.Fprintln(f.Output(), usages[command])
		f.PrintDefaults()
	}

	declareKubeFlags(f, &opt.kube)
	listen := declareListenFlags(f)

	method, header := http.MethodGet, http.Header{}
	switch command {
	case "serve":
		declareServeFlags(f, &opt)
	case "check":
		cli.OutputFlag(f, &opt.json, "one object with each status as Kubernetes has it")
	case "explain":
		cli.OutputFlag(f, &opt.json, "one object with all routes")
		f.StringVar(&method, "X", method, "the request's `method`")
		f.Func("H", "a `header` of the request, as \"Name: value\"; may be given several times", func(s string) error {
			name, value, ok := strings.Cut(s, ":")
			if !ok || name == "" || strings.ContainsAny(name, " \t") {
				return errors.New(`must be "Name: value"`)
			}
			header.Add(name, strings.TrimSpace(value))
			return nil
		})
	}

	if err := cli.Parse(f, args); err != nil {
		return opt, err
	}

	opt.paths = f.Args()
	if opt.grace < 0 {
		return opt, errors.New("-grace must not be negative")
	}

	if command == "explain" {
		if len(opt.paths) == 0 {
			return opt, errors.New("explain needs a URL")
		}
		var err error
		opt.request, err = newRequest(method, opt.paths[0], header)
		if err != nil {
			return opt, err
		}
		opt.paths = opt.paths[1:]
	}

	listen.applyTo(&opt.kube)
	_, err := kube.Translate(kube.Snapshot{}, opt.kube) // checks the options
	return opt, err
}

// declareKubeFlags declares the flags that decide what manifests mean.
func declareKubeFlags(f *flag.FlagSet, o *kube.Options) {
	f.StringVar(&o.ClassName, "class", "clusterparts",
		"`name` of a GatewayClass and IngressClass that is served without a manifest")
	f.StringVar(&o.ControllerName, "controller", kube.DefaultControllerName,
		"`name` of the controller whose classes are served")

	f.Func("waive", "`name` of an annotation, or Kind.group of a policy, to ignore although it may be a guard; "+
		"may end in * and in @namespace/name, and be given several times", func(s string) error {
		o.Waive = append(o.Waive, s)
		return nil
	})

	o.DefaultAnnotations = map[string]string{}
	f.Func("annotation",
		"an annotation of ingress-nginx for each Ingress that lacks it, as `ssl-redirect=true`; may be given several times",
		func(s string) error {
			name, value, ok := strings.Cut(s, "=")
			if !ok {
				return errors.New("must be name=value")
			}
			o.DefaultAnnotations[name] = value
			return nil
		})

	f.Func("external-host",
		"`host` that an ExternalName or auth-url may lead to, such as *.example.com or *; may be given several times",
		func(s string) error {
			o.ExternalHosts = append(o.ExternalHosts, s)
			return nil
		})
}

// listenFlags say where the listeners of the manifests listen on this machine.
type listenFlags struct {
	address    netip.Addr
	ports      map[uint16]uint16 // by the port in the manifests
	hasIngress bool
}

func declareListenFlags(f *flag.FlagSet) *listenFlags {
	l := &listenFlags{ports: map[uint16]uint16{}}
	f.TextVar(&l.address, "address", netip.AddrFrom4([4]byte{127, 0, 0, 1}),
		"`IP` to listen on, unless a Gateway has addresses; 0.0.0.0 or :: for all of this machine")
	f.Func("port",
		"listen on another port than the manifests say, as `80=8080`; 0 takes a free one; may be given several times",
		l.addPort)
	f.BoolVar(&l.hasIngress, "ingress", false, "serve Ingresses, on the ports 80 and 443 (see -port)")
	return l
}

func (l *listenFlags) addPort(pair string) error {
	left, right, _ := strings.Cut(pair, "=")
	from, errFrom := strconv.ParseUint(left, 10, 16)
	to, errTo := strconv.ParseUint(right, 10, 16)
	if errFrom != nil || errTo != nil || from == 0 {
		return errors.New("must be two ports, such as 80=8080")
	}

	l.ports[uint16(from)] = uint16(to)
	return nil
}

func (l *listenFlags) listenPort(port uint16) uint16 {
	if to, ok := l.ports[port]; ok {
		return to
	}
	return port
}

// applyTo sets the options that follow from the parsed flags.
func (l *listenFlags) applyTo(o *kube.Options) {
	o.ListenPort = l.listenPort
	if !l.address.IsUnspecified() {
		o.Addresses = func(_, _ string) ([]netip.Addr, error) { return []netip.Addr{l.address}, nil }
	}

	if l.hasIngress {
		o.IngressListeners = []gateway.Listener{
			{Name: "Ingress/http", Protocol: gateway.HTTP, PublicPort: 80, Addr: l.listenAddr(80)},
			{Name: "Ingress/https", Protocol: gateway.HTTPS, PublicPort: 443, Addr: l.listenAddr(443)},
		}
	}
}

func (l *listenFlags) listenAddr(port uint16) string {
	if l.address.IsUnspecified() {
		return fmt.Sprint(":", l.listenPort(port))
	}
	return netip.AddrPortFrom(l.address, l.listenPort(port)).String()
}

func declareServeFlags(f *flag.FlagSet, opt *options) {
	cli.OutputFlag(f, &opt.json, "the listeners and the access log, which is otherwise in the combined format")
	f.StringVar(&opt.accessLog, "access-log", "-",
		"`file` to append the access log to; - is standard output, and off is none")
	f.StringVar(&opt.metrics, "metrics", "",
		"`address` for metrics, endpoints, status and health, such as 127.0.0.1:9090 (default: none)")
	f.Func("hosts", "`names` by which a proxy reaches -metrics on loopback, with commas", func(list string) error {
		opt.hosts = strings.Split(list, ",")
		return nil
	})
	f.DurationVar(&opt.grace, "grace", 10*time.Second, "`time` for requests to finish after an interrupt")
	declareTimeout(f, &opt.gateway.Limits.Idle, "idle-timeout", "a request may make no progress (default 1m)")
	declareTimeout(f, &opt.gateway.Limits.TunnelIdle, "tunnel-timeout",
		"a WebSocket, gRPC call or TCP connection may be silent (default 1h)")

	f.Func("cookie-key-file",
		"`file` with at least 16 secret bytes, the same for all instances, that keep sticky sessions (default: random)",
		func(path string) error {
			key, err := os.ReadFile(path)
			opt.gateway.CookieKey = bytes.TrimSpace(key)
			if err == nil && len(opt.gateway.CookieKey) < 16 {
				return errors.New("must hold at least 16 bytes")
			}
			return err
		})

	f.StringVar(&opt.gateway.Node, "node", "", "`name` of this node, for topology hints")
	f.StringVar(&opt.gateway.Zone, "zone", "", "`name` of this node's zone")
	f.Func("trusted-proxy", "`prefix` of proxies whose X-Forwarded-* headers are believed; may be given several times",
		func(s string) error {
			p, err := netip.ParsePrefix(s)
			opt.gateway.TrustedProxies = append(opt.gateway.TrustedProxies, p)
			return err
		})

	f.BoolVar(&opt.verbose, "v", false, "log more to standard error")
}

func declareTimeout(f *flag.FlagSet, limit *time.Duration, name, usage string) {
	f.Func(name, "`time` for which "+usage+"; 0 for no limit", func(s string) error {
		d, err := time.ParseDuration(s)
		if err != nil || d < 0 {
			return errors.New("must be a time such as 5m, or 0")
		}
		*limit = cmp.Or(d, gateway.NoTimeout)
		return nil
	})
}

func newRequest(method, url string, header http.Header) (*http.Request, error) {
	r, err := http.NewRequest(method, url, nil)
	if err != nil {
		return nil, err
	}
	if !slices.Contains([]string{"http", "https"}, r.URL.Scheme) || r.Host == "" {
		return nil, fmt.Errorf("%q is not a URL such as http://shop.example.com/cart", url)
	}
	if r.URL.Path == "" {
		r.URL.Path = "/"
	}

	if host := header.Get("Host"); host != "" {
		r.Host = host
		header.Del("Host")
	}

	r.Header = header
	return r, nil
}
