package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/service"
)

// portChoices is where a node sends the traffic to one port of a service, in one address family.
type portChoices struct {
	Service string `json:"service"`
	Port    string `json:"port"`
	IPv6    bool   `json:"ipv6,omitempty"`
	Cluster choice `json:"cluster"` // to a cluster IP
	Outside choice `json:"outside"` // from outside, to an external address or a node port
	Inside  choice `json:"inside"`  // from a pod or the node, to the same
}

type choice struct {
	Endpoints []string `json:"endpoints"`
	None      string   `json:"none,omitempty"` // Drop or Reject, if there are no endpoints
}

// queries are the subcommands, which print JSON lines: "slices" for the endpoint slices derived from pods, and "choose"
// for the endpoints that a node uses.
var queries = []string{"slices", "choose"}

var querySummaries = map[string]string{
	"slices": "Prints the endpoint slices that the Pods give each service, as JSON lines.",
	"choose": "Prints the endpoints that a node uses for each service, as JSON lines.",
}

// parseQueryFlags parses the name of a query and its arguments.
func parseQueryFlags(args []string, stderr io.Writer) (options, error) {
	opt := options{query: args[0]}
	f := flag.NewFlagSet("vip "+opt.query, flag.ContinueOnError)
	f.SetOutput(stderr)
	f.Usage = func() {
		fmt.Fprintf(f.Output(), "usage: vip %s [flags] [manifest…]\n\n%s\n\n", opt.query, querySummaries[opt.query])
		f.PrintDefaults()
	}

	if opt.query == "choose" {
		f.StringVar(&opt.proxy.Node, "node", "", "`name` of the node")
		f.StringVar(&opt.proxy.Zone, "zone", "", "`name` of its zone")
	}

	cli.OutputFlag(f, &opt.json, "one object per line, which is the default and this command's only format")
	opt.json = true

	err := cli.Parse(f, args[1:])
	if err == nil && !opt.json {
		err = errors.New(opt.query + " prints only JSON; -plan prints a table")
	}

	opt.paths = f.Args()
	return opt, err
}

func runQuery(ctx context.Context, in *input, opt options, stdout io.Writer) error {
	tracker, err := in.loadTracker(ctx)
	if err != nil {
		return err
	}

	if opt.query == "slices" {
		err = printSlices(ctx, tracker, stdout)
	} else {
		err = printChoices(ctx, tracker, opt, stdout)
	}

	return errors.Join(err, in.faultsError())
}

func printChoices(ctx context.Context, tracker *service.Tracker, opt options, stdout io.Writer) error {
	all, err := clusterparts.Collect(ctx, tracker.Watch)
	if err != nil {
		return err
	}

	out := json.NewEncoder(stdout)
	for _, key := range slices.Sorted(maps.Keys(all)) {
		s := all[key]
		if hasOtherProxy(&s) {
			continue
		}

		for _, ipv6 := range []bool{false, true} {
			if !slices.ContainsFunc(s.VIPs, func(a netip.Addr) bool { return a.Is6() == ipv6 }) &&
				!slices.ContainsFunc(s.Slices, func(sl *clusterparts.EndpointSlice) bool { return sl.IPv6 == ipv6 }) {
				continue
			}

			for _, p := range s.Ports {
				from := func(o clusterparts.Origin) (c choice) {
					use, none := s.For(p.Name, ipv6, opt.proxy.Node, opt.proxy.Zone, o)
					c.Endpoints = []string{}
					for _, t := range use {
						c.Endpoints = append(c.Endpoints, netip.AddrPortFrom(t.Addr, t.Port).String())
					}

					slices.Sort(c.Endpoints)
					if len(use) == 0 {
						c.None = none.String()
					}

					return c
				}

				err := out.Encode(portChoices{
					key,
					p.Name,
					ipv6,
					from(clusterparts.ToVIP),
					from(clusterparts.FromOutside),
					from(clusterparts.FromInside),
				})
				if err != nil {
					return err
				}
			}
		}
	}

	return nil
}

func printSlices(ctx context.Context, tracker *service.Tracker, stdout io.Writer) error {
	all, err := clusterparts.Collect(ctx, tracker.Slices)
	if err != nil {
		return err
	}
	out := json.NewEncoder(stdout)
	for _, key := range slices.Sorted(maps.Keys(all)) {
		err = errors.Join(err, out.Encode(all[key]))
	}
	return err
}
