// Vip serves the virtual IPs of services on this machine, from Kubernetes manifests, by nftables or by relaying
// connections in userspace. With -plan it only prints the endpoints of each address, and with -rules the nftables
// rules.
//
//	kubectl get svc,endpointslices -A -o yaml | vip
//	go run ./examples/vip -plan examples/vip/testdata
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

func main() {
	// Catch SIGHUP and SIGPIPE too, or a closed terminal or pipe would leave the rules behind.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // it is no reason to stop, since any socket can raise it
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

type options struct {
	proxy    proxy.Config
	pool     service.PoolConfig // only Prefixes and Ranges
	query    string             // one of queries, or empty
	plan     bool
	rules    bool
	json     bool
	counters time.Duration
	paths    []string
	screen   *screen
}

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Tool{Name: "vip", Commands: queries, Dispatch: dispatchCommand}.Run(ctx, args, stdin, stdout, stderr)
}

func dispatchCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	parseFlags := parseProxyFlags
	if len(args) > 0 && slices.Contains(queries, args[0]) {
		parseFlags = parseQueryFlags
	}

	screen := &screen{out: stdout, errs: stderr}
	stderr = screen
	opt, err := parseFlags(args, stderr)
	opt.screen = screen

	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(stderr, "vip:", err)
		return 2
	}

	in, err := newInput(opt, stdin, stderr)
	switch {
	case err != nil:
	case opt.query != "":
		err = runQuery(ctx, in, opt, stdout)
	case opt.plan, opt.rules:
		err = printPlan(ctx, in, opt, stdout)
	default:
		err = runProxy(ctx, in, opt, stdout)
	}

	if err != nil {
		fmt.Fprintln(stderr, "vip:", err)
		return 1
	}

	return 0
}

func parseProxyFlags(args []string, stderr io.Writer) (options, error) {
	var opt options
	c := &opt.proxy
	f := flag.NewFlagSet("vip", flag.ContinueOnError)
	f.SetOutput(stderr)

	declareProxyFlags(f, c)
	declarePoolFlag(f, &opt.pool)
	f.BoolVar(&opt.plan, "plan", false, "print the endpoints of each address and exit")
	f.BoolVar(&opt.rules, "rules", false,
		"print the nftables rules and their elements without installing them, and exit")
	f.DurationVar(&opt.counters, "counters", 0,
		"print the table with connection counts at this `interval`, and on exit")
	cli.OutputFlag(f, &opt.json, "an object for each address, and again when it or its connections change")
	verbose := f.Bool("v", false, "log more to standard error")

	f.Usage = func() {
		fmt.Fprint(f.Output(), `usage: vip [flags] [manifest…]
       vip slices [manifest…]
       vip choose [-node name] [-zone name] [manifest…]

Makes the addresses of services work on this machine until it is interrupted, and shows them.
Reads Services, EndpointSlices, Pods and Nodes from files, folders, or standard input as -
(the default), and again when files change.

"slices" only prints the endpoint slices that it makes of the Pods, as JSON lines.
"choose" only prints the endpoints that a node uses.

`)
		f.PrintDefaults()
	}

	if err := cli.Parse(f, args); err != nil {
		return opt, err
	}

	level := slog.LevelWarn // refused values, and addresses that cannot be listened on
	if *verbose {
		level = slog.LevelInfo
	}

	c.Logger = slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level}))
	opt.paths = f.Args()
	return opt, nil
}

// declareProxyFlags declares the flags that configure the proxy itself.
func declareProxyFlags(f *flag.FlagSet, c *proxy.Config) {
	modes := map[string]proxy.Mode{"auto": proxy.Auto, "nftables": proxy.NFTables, "userspace": proxy.Userspace}
	f.Func("mode", "`how` to carry traffic: nftables, userspace, or auto (default): nftables if available",
		func(s string) error {
			mode, ok := modes[s]
			if !ok {
				return errors.New("must be auto, nftables or userspace")
			}
			c.Mode = mode
			return nil
		})

	f.StringVar(&c.NetNS, "netns", "",
		"network namespace to work in, a `file` such as /run/netns/x (nftables only; default: this one)")
	f.StringVar(&c.Table, "table", "", "`name` of the nftables table (nftables only; default: clusterparts-proxy)")

	f.BoolFunc("keep",
		"leave the rules in the kernel at the end; the next vip of the same table takes them over (nftables only)",
		func(s string) error {
			keep, err := strconv.ParseBool(s)
			c.OnClose = proxy.Remove
			if keep {
				c.OnClose = proxy.Keep
			}
			return err
		})

	f.BoolVar(&c.ResetRemoved, "reset-removed", false, "reset the TCP connections to an endpoint that is removed")
	f.StringVar(&c.Node, "node", "", "`name` of this node, for traffic policies and topology hints (default: unknown)")
	f.StringVar(&c.Zone, "zone", "", "`name` of this node's zone")
	f.Func("node-addr", "`address` of this machine at which node ports are served; may be given several times",
		func(s string) error {
			a, err := netip.ParseAddr(s)
			c.NodeAddrs = append(c.NodeAddrs, a)
			return err
		})

	declarePrefixesFlag(f, &c.External, "external", "`prefix` of the external IPs that may be served")
	declarePrefixesFlag(f, &c.Inside, "inside", "`prefix` of a pod network; other sources are external")
}

func declarePoolFlag(f *flag.FlagSet, pool *service.PoolConfig) {
	const usage = "`prefix` or range (first-last) to take an address from for each service that has none; " +
		"may be given several times"
	f.Func("pool", usage, func(s string) error {
		if strings.Contains(s, "-") {
			r, err := service.ParseAddrRange(s)
			pool.Ranges = append(pool.Ranges, r)
			return err
		}

		p, err := netip.ParsePrefix(s)
		pool.Prefixes = append(pool.Prefixes, p)
		return err
	})
}

func declarePrefixesFlag(f *flag.FlagSet, prefixes *[]netip.Prefix, name, usage string) {
	f.Func(name, usage+"; may be given several times", func(s string) error {
		p, err := netip.ParsePrefix(s)
		*prefixes = append(*prefixes, p)
		return err
	})
}
