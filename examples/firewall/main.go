// Firewall evaluates the NetworkPolicies and ClusterNetworkPolicies in Kubernetes' manifests: may this pod reach that
// one, and by which rule; who can reach whom; what a change would open and close; what the policies forget. And it
// enforces them.
//
//	kubectl get pods,namespaces,nodes,networkpolicies -A -o yaml | firewall matrix
//	go run ./examples/firewall check -from shop/cron-0 -to shop/db-0:sql examples/firewall/testdata
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func main() {
	// Catch SIGPIPE and SIGHUP too: dying from them would leave the rules behind.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // it is no reason to stop, since any socket can raise it
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

const usage = `usage: firewall command [flags] [manifest…]

Ask about flows:
  check     say whether a flow may pass, and which rule decides; without flags, answer JSON lines
  explain   say in words whether a flow may pass, or who reaches a pod, or whom it reaches
  matrix    say who may reach whom, on which ports
  diff      say which flows a change of the manifests opens and closes: firewall diff old new

Find mistakes:
  lint      report likely mistakes in the policies
  validate  say what is wrong with each manifest

Enforce:
  plan      print the nftables that enforce the policies
  apply     enforce the policies until interrupted
  watch     print denied flows as they come
  zones     check a table of zones and rules between them, try it, or put it in force

Manifests are files, folders, or standard input as - (the default), with policies, Pods, Namespaces and Nodes.
"firewall command -h" has the flags. Exit status: 0 success; 1 failed; 2 wrong arguments; 3 a flow
may not pass, flows differ, or lint has found something.
`

// The exit codes.
const (
	exitOK = iota
	exitFailed
	exitUsage
	exitFound
)

// invocation holds the flags, arguments and streams of a command.
type invocation struct {
	from, to string
	proto    string
	json     bool
	svg      bool
	old      bool
	skip     bool // see -skip-unenforced
	with     []string
	log      bool
	apply    bool // of zones
	cut      bool // of zones
	dns      string
	resolv   string
	config   netpolicy.Config

	paths          []string
	stdin          io.Reader
	stdout, stderr io.Writer
	warned         map[string]bool
	loadedFiles    map[string]bool // those that had objects at the last load
}

// commands maps each command to the functions that declare its flags and run it.
var commands = map[string]struct {
	flags func(*flag.FlagSet, *invocation)
	run   func(context.Context, *invocation) (int, error)
}{
	"check":    {flowFlags, runCheck},
	"explain":  {flowFlags, runExplain},
	"matrix":   {matrixFlags, runMatrix},
	"diff":     {diffFlags, runDiff},
	"lint":     {noFlags, runLint},
	"validate": {noFlags, runValidate},
	"plan":     {planFlags, runPlan},
	"apply":    {applyFlags, runApply},
	"watch":    {guardFlags, runWatch},
	"zones":    {zonesFlags, runZones},
}

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Tool{
		Name:     "firewall",
		Commands: slices.Sorted(maps.Keys(commands)),
		Dispatch: runCommand,
	}.Run(ctx, args, stdin, stdout, stderr)
}

func runCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if len(args) == 0 || args[0] == "-h" {
		fmt.Fprint(stderr, usage)
		return exitUsage
	}

	cmd, ok := commands[args[0]]
	if !ok {
		fmt.Fprintf(stderr, "firewall: no command %q\n%s", args[0], usage)
		return exitUsage
	}

	c := invocation{stdin: stdin, stdout: stdout, stderr: stderr, warned: map[string]bool{}}
	c.config.Logger = slog.New(slog.NewTextHandler(stderr, nil))
	c.config.OnClose = netpolicy.Remove
	f := flag.NewFlagSet("firewall "+args[0], flag.ContinueOnError)
	f.SetOutput(stderr)
	f.BoolVar(&c.old, "old", false,
		"take networks in policies as API servers before Kubernetes 1.36 did, such as 10.0.0.7/8 for 10.0.0.0/8")
	f.BoolVar(&c.skip, "skip-unenforced", false, "warn of policies of other kinds, instead of refusing the input")
	cli.OutputFlag(f, &c.json, "one object per line")
	cmd.flags(f, &c)

	f.Usage = func() {
		what := "manifest…"
		if args[0] == "zones" {
			what = "table"
		}
		fmt.Fprintf(f.Output(), "usage: firewall %s [flags] [%s]\n\n%s\n\n", args[0], what, cli.Summary(usage, args[0]))
		f.PrintDefaults()
	}

	switch err := cli.Parse(f, args[1:]); {
	case errors.Is(err, flag.ErrHelp):
		return exitOK
	case err != nil:
		fmt.Fprintf(stderr, "firewall %s: %v\n", args[0], err)
		return exitUsage
	}

	c.paths = f.Args()
	code, err := cmd.run(ctx, &c)
	if err != nil {
		fmt.Fprintf(stderr, "firewall %s: %v\n", args[0], err)
		code = max(code, exitFailed)
	}

	return code
}

func noFlags(*flag.FlagSet, *invocation) {}

func flowFlags(f *flag.FlagSet, c *invocation) {
	f.StringVar(&c.from, "from", "", "source: a pod as `namespace/name`, or an address")
	f.StringVar(&c.to, "to", "",
		"destination: a pod as `namespace/name:port`, the port as number or name, or an address and port")
	f.StringVar(&c.proto, "proto", "TCP", "`protocol`: TCP, UDP, SCTP, or another name, which has no ports")
}

func matrixFlags(f *flag.FlagSet, c *invocation) {
	f.BoolVar(&c.svg, "svg", false, "print an SVG image, with the ports as tooltips")
}

func diffFlags(f *flag.FlagSet, c *invocation) {
	withFlag(f, c, "`manifests` that stay the same, such as those of the pods; may be given several times")
}

func withFlag(f *flag.FlagSet, c *invocation, usage string) {
	f.Func("with", usage, func(s string) error {
		c.with = append(c.with, s)
		return nil
	})
}

// kernelFlags declares the flags that locate the table.
func kernelFlags(f *flag.FlagSet, c *invocation) {
	f.StringVar(&c.config.Table, "table", "", "`name` of the nftables table")
	f.StringVar(&c.config.NetNS, "netns", "",
		"network namespace whose packets are filtered, a `file` such as /run/netns/x (default: this one)")
}

func keepFlag(f *flag.FlagSet, c *invocation) {
	f.BoolFunc("keep", "leave the rules in force at the end; the next apply of the same table takes them over",
		func(s string) error {
			keep, err := strconv.ParseBool(s)
			c.config.OnClose = netpolicy.Remove
			if keep {
				c.config.OnClose = netpolicy.Keep
			}
			return err
		})
}

func planFlags(f *flag.FlagSet, c *invocation) {
	f.StringVar(&c.config.Node, "node", "", "guard the pods of the node of this `name` (default: all)")
	kernelFlags(f, c)
	f.Func("inside",
		"guard only this pod, `namespace/name`, inside its own network namespace; may be given several times",
		func(s string) error {
			c.config.Pods = append(c.config.Pods, s)
			return nil
		})

	f.Func("links",
		"`name` of the links that lead to pods alone, such as veth* or a bridge; may be given several times",
		func(s string) error {
			c.config.PodLinks = append(c.config.PodLinks, s)
			return nil
		})
	f.BoolVar(&c.config.AllowUnlistedAddrs, "allow-unlisted", false,
		"filter only the pods' listed addresses, for a bridge with other machines; needs no -links")
	f.BoolVar(&c.config.AllowDHCP, "allow-dhcp", false, "let DHCP pass on a pod's link, whatever the policies say")

	f.Func("pods",
		"`prefix` reserved for this node's pods: unassigned addresses in it are dropped; may be given several times",
		func(s string) error {
			p, err := netip.ParsePrefix(s)
			c.config.PodPrefixes = append(c.config.PodPrefixes, p)
			return err
		})
}

func guardFlags(f *flag.FlagSet, c *invocation) {
	planFlags(f, c)
	f.StringVar(&c.dns, "dns", "",
		"serve DNS to pods at this `address`, such as 10.244.1.1:53, and update the rules before each answer")
	f.StringVar(&c.resolv, "resolv", "/etc/resolv.conf",
		"`file` with the name servers that resolve the domain names in policies")
}

func applyFlags(f *flag.FlagSet, c *invocation) {
	guardFlags(f, c)
	f.BoolVar(&c.log, "log", false, "print packets that are denied")
	f.BoolVar(&c.config.KeepEstablished, "keep-established", false,
		"let established flows continue although the policies forbid them")
	keepFlag(f, c)
}
